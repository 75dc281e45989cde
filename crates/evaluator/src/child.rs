//! The child's side: reads requests from standard input and writes the responses to standard output.

use std::{
    collections::BTreeMap,
    io::{self, BufReader, BufWriter, Write as _},
    time::Duration,
};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use seccompiler::{BpfProgram, SeccompAction, SeccompFilter, TargetArch};
use serde_json::Value;
use workflow::evaluate;

use crate::{
    Limits,
    frame::{self, EvalRequest, EvalResponse, Ready, Receipt},
};

/// Stack size of an evaluation: a multiple of what the deepest expressions and templates take. It is smaller than that
/// of a node's threads, so that whatever fits here fits there.
pub const STACK_BYTES: usize = 8 << 20;

/// First command-line argument of a child.
pub(crate) const ARGUMENT: &str = "evaluate";

/// Runs as a child if this process was started as one; otherwise returns `None`.
///
/// Call this before anything else: threads and files that already exist would escape the restrictions.
///
/// # Errors
///
/// The arguments are invalid, the system does not grant the limits, or a pipe breaks.
pub fn run_if_child() -> Option<io::Result<()>> {
    let mut arguments = std::env::args().skip(1);
    if arguments.next().as_deref() != Some(ARGUMENT) {
        return None;
    }
    let mut number = || arguments.next().and_then(|number| number.parse().ok());
    let (Some(memory), Some(cpu_ms)) = (number(), number()) else {
        return Some(Err(io::Error::other("expected the arguments `evaluate MEMORY_BYTES CPU_MS`")));
    };
    Some(run(Limits { memory, cpu: Duration::from_millis(cpu_ms) }))
}

/// Handles requests within the limits.
///
/// Returns when standard input ends, or when more than half of a request's memory limit remains in use after
/// a response.
fn run(limits: Limits) -> io::Result<()> {
    let (mut input, mut output) = (BufReader::new(io::stdin().lock()), BufWriter::new(io::stdout().lock()));
    let confined = address_space().and_then(|before| {
        let usage = Usage::new(limits)?;
        // Every request gets its full memory limit on top of what earlier ones have left in use, which is at
        // most half of it.
        confine(before + limits.memory / 2 + limits.memory)?;
        Ok((before, usage))
    });
    let ready = Ready { problem: confined.as_ref().err().map(ToString::to_string) };
    frame::write(&mut output, &ready)?;
    let (before, mut usage) = confined?;
    let mut reported = Duration::ZERO;
    loop {
        usage.set_limits()?;
        let Some(request) = frame::read(&mut input)? else { break };
        let payload =
            frame::read(&mut input)?.ok_or_else(|| io::Error::other("request without a payload"))?;
        let response = match frame::decode(&request) {
            Ok(request) => respond(&request, &payload),
            Err(error) => EvalResponse::Invalid(format!("cannot read the request: {error}")),
        };
        drop(payload);
        let is_last = usage.address_space()? > before + limits.memory / 2;
        let mut response = frame::encode(&response)?;
        if response.len() > frame::FRAME_BYTES_MAX {
            let reason = format!("the result is larger than {} bytes", frame::FRAME_BYTES_MAX);
            response = frame::encode(&EvalResponse::Invalid(reason))?;
        }
        let cpu = cpu_time().saturating_sub(reported);
        reported += cpu;
        output.write_all(&frame::encode(&Receipt { cpu, is_last })?)?;
        output.write_all(&response)?;
        output.flush()?;
        if is_last {
            break;
        }
    }
    Ok(())
}

fn respond(request: &EvalRequest, payload: &[u8]) -> EvalResponse {
    if let EvalRequest::Compile(file) = request {
        let Ok(source) = std::str::from_utf8(payload) else {
            return EvalResponse::Invalid(format!("{file}: not UTF-8"));
        };
        return match workflow::compile(file, source) {
            Ok(_) => EvalResponse::Valid,
            Err(error) => EvalResponse::Invalid(error.to_string()),
        };
    }
    let variables: Value = match frame::decode(payload) {
        Ok(variables) => variables,
        Err(error) => return EvalResponse::Invalid(format!("cannot read the variables: {error}")),
    };
    evaluate_request(request, &variables).unwrap_or_else(EvalResponse::Failed)
}

fn evaluate_request(request: &EvalRequest, variables: &Value) -> Result<EvalResponse, evaluate::Error> {
    Ok(match request {
        EvalRequest::Render(templates) => {
            let texts = templates.iter().map(|template| template.render(variables));
            EvalResponse::Texts(texts.collect::<Result<_, _>>()?)
        }
        EvalRequest::Value(text) => EvalResponse::Value(evaluate::value(text, variables)?),
        EvalRequest::Choose(conditions) => {
            for (case, condition) in (0u16..).zip(conditions) {
                if evaluate::condition(condition, variables)? {
                    return Ok(EvalResponse::Chosen(Some(case)));
                }
            }
            EvalResponse::Chosen(None)
        }
        EvalRequest::List(text) => EvalResponse::Items(evaluate::list(text, variables)?),
        EvalRequest::ValueJson(text) => {
            EvalResponse::Texts(vec![evaluate::value(text, variables)?.to_string()])
        }
        EvalRequest::ListJson(text) => EvalResponse::Texts(
            evaluate::list(text, variables)?.into_iter().map(|item| item.to_string()).collect(),
        ),
        EvalRequest::Schema(schema) => {
            evaluate::check_schema(schema, variables)?;
            EvalResponse::Valid
        }
        EvalRequest::Compile(_) => EvalResponse::Valid,
    })
}

/// Irrevocably restricts this process to what an evaluation needs.
fn confine(address_space: u64) -> io::Result<()> {
    let set_maximum = |resource, bytes| {
        let limit = Rlimit { current: Some(bytes), maximum: Some(bytes) };
        setrlimit(resource, limit).map_err(io::Error::from)
    };
    set_maximum(Resource::Core, 0)?;
    set_maximum(Resource::Fsize, 0)?;
    // Open files stay open: the pipes, and the file that reports memory usage.
    set_maximum(Resource::Nofile, 0)?;
    let granted = getrlimit(Resource::Stack).maximum.unwrap_or(u64::MAX);
    set_maximum(Resource::Stack, granted.min(STACK_BYTES as u64))?;
    set_maximum(Resource::As, address_space)?;
    if let Err(error) = filter_syscalls() {
        // Some containers do not allow seccomp filters. The resource limits apply without one.
        tracing::debug!(%error, "cannot install a seccomp filter; continuing without one");
    }
    Ok(())
}

/// Blocks system calls that reach files, the network or other processes.
fn filter_syscalls() -> Result<(), seccompiler::Error> {
    let blocked = [
        libc::SYS_socket,
        libc::SYS_socketpair,
        libc::SYS_connect,
        libc::SYS_bind,
        libc::SYS_openat,
        libc::SYS_openat2,
        libc::SYS_execve,
        libc::SYS_execveat,
        libc::SYS_ptrace,
        libc::SYS_process_vm_readv,
        libc::SYS_process_vm_writev,
        libc::SYS_kill,
        libc::SYS_io_uring_setup,
        libc::SYS_memfd_create,
        libc::SYS_unlinkat,
        libc::SYS_mount,
        libc::SYS_unshare,
        libc::SYS_setns,
        libc::SYS_bpf,
        libc::SYS_keyctl,
    ];
    let arch = TargetArch::try_from(std::env::consts::ARCH)?;
    let rules: BTreeMap<i64, Vec<seccompiler::SeccompRule>> =
        blocked.into_iter().map(|call| (call, Vec::new())).collect();
    let deny = SeccompAction::Errno(libc::EPERM.unsigned_abs());
    let filter = SeccompFilter::new(rules, SeccompAction::Allow, deny, arch)?;
    let program: BpfProgram = filter.try_into()?;
    seccompiler::apply_filter(&program)
}

/// Memory usage of this process, read from a file that was opened before opening files was blocked.
struct Usage {
    statm: std::fs::File,
    limits: Limits,
}

impl Usage {
    fn new(limits: Limits) -> io::Result<Self> {
        Ok(Self { statm: std::fs::File::open("/proc/self/statm")?, limits })
    }

    /// Sets the memory and CPU limits of the next request, on top of current usage.
    ///
    /// The node kills a child that takes too long. The CPU limit set here ends a child whose node is gone.
    fn set_limits(&mut self) -> io::Result<()> {
        let cpu_seconds = cpu_time().as_secs() + self.limits.cpu.as_secs() + 2;
        let memory = self.address_space()? + self.limits.memory;
        for (resource, limit) in [(Resource::Cpu, cpu_seconds), (Resource::As, memory)] {
            let hard = getrlimit(resource).maximum;
            let current = Some(hard.map_or(limit, |hard| hard.min(limit)));
            setrlimit(resource, Rlimit { current, maximum: hard }).map_err(io::Error::from)?;
        }
        Ok(())
    }

    fn address_space(&mut self) -> io::Result<u64> {
        use std::io::{Read as _, Seek as _};
        self.statm.rewind()?;
        let mut text = String::with_capacity(128);
        self.statm.read_to_string(&mut text)?;
        parse(&text)
    }
}

/// Processor time that this process has used.
fn cpu_time() -> Duration {
    Duration::try_from(rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime)).unwrap_or_default()
}

/// Size of the mapped memory in bytes.
fn address_space() -> io::Result<u64> {
    parse(&std::fs::read_to_string("/proc/self/statm")?)
}

fn parse(statm: &str) -> io::Result<u64> {
    let pages = statm.split(' ').next().and_then(|pages| pages.parse::<u64>().ok());
    let pages = pages
        .ok_or_else(|| io::Error::other(format!("unexpected content of /proc/self/statm: {statm:?}")))?;
    Ok(pages * rustix::param::page_size() as u64)
}
