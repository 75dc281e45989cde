//! Interpreter of golden scripts.

use std::{fmt::Write as _, sync::Arc};

use ids::{
    Digest, Dispatch, NodeId, Position, RegionId, Seq, SessionId, ShardId, StartNumber, StepId, Timestamp,
};
use machine::{
    Admission, Approval, ChildStart, Command, Decision, Definition, DefinitionSearch, Durability, Effect,
    Event, EventData, Failure, FailureClass, Idempotency, IfLocked, Input, Key, Lock, MemoryTables, NewWait,
    Opening, Outcome, Part, Pause, Priority, Read as _, Report, Resolution, ResolveStep, Resume, Row,
    SavedResult, ScheduleUpdate, SessionLimits, ShardRow, SlotAction, StartSession, Tables as _, TaskWait,
    UncleanEnd, Usage, Value, WaitKind, apply,
};

use crate::schedules::{at, schedule};

/// A shard in memory, driven by the commands of a script.
pub(crate) struct Script {
    pub(crate) tables: MemoryTables,
    now: Timestamp,
    definition: Option<Arc<Definition>>,
}

impl Script {
    pub(crate) fn new() -> Self {
        Self { tables: MemoryTables::default(), now: Timestamp::from_millis(1_000_000), definition: None }
    }

    /// Runs one command of a script and returns its result as text.
    pub(crate) fn run(&mut self, line: &str, body: &str) -> String {
        let mut words = line.split_whitespace();
        let name = words.next().unwrap();
        let rest: Vec<&str> = words.collect();
        match name {
            "define" => {
                let definition =
                    Arc::new(workflow::compile("script", body).unwrap_or_else(|error| panic!("{error}")));
                self.definition = Some(Arc::clone(&definition));
                self.apply(Command::PutDefinition(definition))
            }
            "advance" => {
                self.now = self.now.plus_millis(rest[0].parse().unwrap());
                self.apply(Command::FireTimers)
            }
            "unreferenced" => {
                let at = rest[0].strip_prefix("at=").map(|at| Position(at.parse().unwrap())).unwrap();
                let (definitions, _) =
                    DefinitionSearch::new(&self.tables).advance(&self.tables, 1_000).unwrap();
                let found = format!("{} found\n", definitions.len());
                found + &self.apply(Command::Unreferenced { definitions, at })
            }
            "definitions" => {
                let count = |of: fn(&Key) -> bool| self.tables.iter().filter(|(key, _)| of(key)).count();
                let all = count(|key| matches!(key, Key::Definition(_)));
                let marked = count(|key| matches!(key, Key::Unreferenced(_)));
                format!("{all} definitions, {marked} of them unreferenced\n")
            }
            "finalize" => {
                let level = rest.first().map_or(machine::MACHINE_VERSION, |level| level.parse().unwrap());
                self.apply(Command::Finalize { machine_version: level })
            }
            "schedule" | "fire" => self.schedule(name, &rest),
            "position" => format!("{}\n", self.tables.shard().position),
            "show" => self.show(session(rest[0])),
            _ => {
                let command = self.command(name, &rest);
                self.apply(command)
            }
        }
    }

    /// `schedule next=SECONDS` sets the schedule; `fire SESSION slot=SECONDS next=SECONDS` fires one of its slots.
    fn schedule(&mut self, name: &str, rest: &[&str]) -> String {
        let time = |key: &str| rest.iter().find_map(|word| word.strip_prefix(key)?.parse().ok()).map(at);
        let update = if name == "schedule" {
            ScheduleUpdate::Set { schedule: Box::new(schedule("a")), next: time("next=") }
        } else {
            let Command::StartSession(start) = self.command("start", rest) else { unreachable!() };
            let action = SlotAction::Start(Box::new(Arc::unwrap_or_clone(start)));
            ScheduleUpdate::Fire { slot: time("slot=").unwrap(), next: time("next="), action }
        };
        let text = self.apply(Command::Schedule { tenant: "acme".into(), name: "s".into(), update });
        let Some(Row::Schedule(row)) = self.tables.get(&Key::Schedule("acme".into(), "s".into())) else {
            return text;
        };
        let next = row.next.unwrap().as_millis() / 1000;
        format!("{text}next slot {next}; {} started, {} skipped\n", row.started, row.skipped)
    }

    #[expect(clippy::too_many_lines, reason = "an arm for every command")]
    pub(crate) fn command(&self, name: &str, rest: &[&str]) -> Command {
        let id = session(rest[0]);
        let option = |key: &str| rest.iter().find_map(|word| word.strip_prefix(key));
        let number = |key: &str| option(key).map_or(0, |value| value.parse().unwrap());
        let resolve = |resolution: Resolution| {
            let step: StepId = rest[1].parse().unwrap();
            let current = self.tables.step(id, step).map_or(Dispatch(0), |row| row.dispatch);
            let tokens = number("tokens=");
            let usage = Usage { tokens_in: tokens, tokens_out: 0, cost_microusd: number("cost=") };
            Command::ResolveStep(ResolveStep {
                session: id,
                step,
                dispatch: option("dispatch=").map_or(current, |value| Dispatch(value.parse().unwrap())),
                started_at: self.now,
                resolution,
                report: (tokens > 0 || usage.cost_microusd > 0)
                    .then(|| Box::new(Report { usage, ..Report::default() })),
            })
        };
        match name {
            "start" => Command::StartSession(Arc::new(StartSession {
                version: 0,
                session: id,
                tenant: "acme".into(),
                workflow: "script".into(),
                definition: self
                    .definition
                    .as_ref()
                    .map_or_else(Digest::default, |definition| definition.hash),
                input: json(rest.get(1).copied().filter(|word| !word.contains('=')).unwrap_or("null")),
                labels: vec![],
                limits: SessionLimits {
                    steps: u32::try_from(number("steps=")).unwrap(),
                    tokens: number("tokens="),
                    iterations: u32::try_from(number("iterations=")).unwrap(),
                    duration_ms: number("duration="),
                    cost_microusd: number("cost="),
                    ..SessionLimits::default()
                },
                durability: Durability::Local,
                idempotency: option("key=").map(|key| Idempotency {
                    lock_key: String::new(),
                    key: key.into(),
                    fingerprint: Digest([u8::try_from(number("print=")).unwrap(); 32]),
                }),
                admission: admission(self.now, rest),
            })),
            "complete" => resolve(Resolution::Completed(json(rest[2]))),
            "fail" => {
                let class = match rest[2] {
                    "transient" => FailureClass::Transient,
                    "permanent" => FailureClass::Permanent,
                    _ => FailureClass::Limit,
                };
                let random =
                    u16::try_from(option("random=").map_or(500, |value| value.parse().unwrap())).unwrap();
                let pause = Pause {
                    wait_ms: u32::try_from(number("wait=")).unwrap(),
                    untried: rest.contains(&"untried"),
                };
                resolve(Resolution::Failed {
                    failure: Failure::new(class, "broken", "it broke"),
                    random,
                    pause,
                })
            }
            "items" => resolve(Resolution::Items(rest[2].split(',').map(json).collect())),
            "empty" => resolve(Resolution::Items(vec![])),
            "again" => resolve(Resolution::Again(rest[2] == "true")),
            // call SESSION STEP TOOL,…
            "call" => resolve(Resolution::Called {
                answer: json("{}"),
                calls: rest[2].split(',').map(|tool| tool.parse().unwrap()).collect(),
            }),
            // save SESSION STEP NAME VALUE [after=NUMBER] [kind=KIND] [used=TOKENS]; the value `failed` is a failure.
            "save" => {
                let failure = || Failure::new(FailureClass::Permanent, "broken", "it broke");
                let result = if rest[3] == "failed" { Err(failure()) } else { Ok(json(rest[3])) };
                let usage = Usage { tokens_in: number("used="), ..Usage::default() };
                let report = option("used=").map(|_| Report { usage, ..Report::default() });
                let part =
                    Part { kind: option("kind=").unwrap_or_default().into(), report, ..Part::default() };
                let part = (part != Part::default()).then(|| part.into());
                resolve(Resolution::Saved {
                    after: u32::try_from(number("after=")).unwrap(),
                    results: vec![SavedResult { name: rest[2].into(), result, part }],
                })
            }
            // suspend SESSION STEP NAME [signal=NAME] [for=MS]
            "suspend" => resolve(Resolution::Suspended(TaskWait {
                name: rest[2].into(),
                signal: option("signal=").map(Into::into),
                for_ms: number("for="),
            })),
            // open SESSION STEP NAME [signal=NAME | question | child=SESSION] [for=MS]
            "open" => {
                let child = option("child=").map(|id| self.child(session(id)));
                let value = rest.contains(&"question").then(|| json("1"));
                let kind = match (&child, option("signal="), &value) {
                    (Some(child), ..) => WaitKind::Child(child.session),
                    (_, Some(name), _) => WaitKind::Signal(name.into()),
                    (.., Some(_)) => WaitKind::Question,
                    _ => WaitKind::Timer,
                };
                let wait = NewWait {
                    name: rest[2].into(),
                    kind,
                    for_ms: number("for="),
                    title: String::new(),
                    value,
                    role: None,
                };
                resolve(Resolution::Opened(Box::new(Opening { wait, child })))
            }
            // wait SESSION STEP CLOSED…
            "wait" => {
                resolve(Resolution::Waiting { closed: rest[2..].iter().map(|&name| name.into()).collect() })
            }
            // answer SESSION STEP EVENT
            "answer" => {
                let question = Some(Seq(rest[2].parse().unwrap()));
                let approval =
                    Approval { decision: Decision::Approve, by: "ann".into(), approver: None, question };
                Command::Approve { session: id, step: rest[1].parse().ok(), approval }
            }
            "renew" => resolve(Resolution::Renewed(json(rest[2]))),
            // child SESSION STEP CHILD, which runs the workflow that was defined last.
            "child" => resolve(Resolution::Child(Box::new(self.child(session(rest[2]))))),
            "resume" => {
                let raise = SessionLimits { tokens: number("tokens="), ..SessionLimits::default() };
                Command::Resume(Box::new(Resume { session: id, pause: None, raise, by: "ann".into() }))
            }
            "choose" => resolve(Resolution::Chosen(rest[2].parse().ok())),
            "skip" => resolve(Resolution::Skipped),
            "enter" => resolve(Resolution::Entered),
            "suspect" => {
                let end = UncleanEnd { node: NodeId(number("node=")), start: StartNumber(number("start=")) };
                Command::Suspect { end, steps: vec![(id, rest[1].parse().unwrap())] }
            }
            "redispatch" => Command::Redispatch(vec![(id, rest[1].parse().unwrap())]),
            "signal" => Command::Signal {
                session: id,
                name: rest[1].into(),
                payload: json(rest[2]),
                id: rest[3].parse().unwrap(),
            },
            "approve" => approve(id, Decision::Approve),
            "edit" => approve(id, Decision::Edit(json(rest[1]))),
            "reject" => approve(id, Decision::Reject { reason: rest[1].into() }),
            "cancel" => Command::Cancel { session: id, reason: rest[1].into() },
            "delete" => Command::Delete { session: id },
            "retry" => Command::Retry { session: id },
            // With the workflow that was defined last.
            "correct" => Command::Correct {
                session: id,
                definition: self.definition.as_ref().unwrap().hash,
                version: 0,
            },
            // once SESSION KEY FINGERPRINT COMMAND SESSION …
            "once" => {
                let (key, fingerprint) = (rest[1].parse().unwrap(), rest[2].parse().unwrap());
                self.command(rest[3], &rest[4..]).once(id, key, fingerprint)
            }
            _ => panic!("unknown command {name}"),
        }
    }

    fn child(&self, session: SessionId) -> ChildStart {
        let definition = self.definition.as_ref().unwrap().hash;
        ChildStart {
            budget: None,
            version: 0,
            branch: 7,
            session,
            workflow: "script".into(),
            definition,
            input: json("null"),
            labels: vec![],
        }
    }

    pub(crate) fn apply(&mut self, command: Command) -> String {
        let row = self.tables.shard();
        let position = Position(row.position.0 + 1);
        self.tables.put(Key::Shard, Row::Shard(Box::new(ShardRow { position, ..row })));
        let before = self.events();
        let output = apply(&mut self.tables, &Input { now: self.now, command });
        let mut text = String::new();
        match output.outcome {
            Outcome::Done => writeln!(text, "done"),
            Outcome::Started { session, created } => {
                writeln!(text, "{} {}", if created { "created" } else { "exists" }, session.unique())
            }
            Outcome::Fired { more } => writeln!(text, "fired{}", if more { ", more are due" } else { "" }),
            Outcome::Refused(refusal) => writeln!(text, "refused: {refusal:?}"),
        }
        .unwrap();
        for event in self.events().into_iter().filter(|event| !before.contains(event)).map(|(_, event)| event)
        {
            writeln!(text, "  {}", describe(&event)).unwrap();
        }
        for effect in output.effects {
            match effect {
                Effect::Dispatch(work) => {
                    writeln!(
                        text,
                        "  > {} {} attempt {} dispatch {}",
                        if work.external { "task" } else { "work" },
                        work.step,
                        work.attempt,
                        work.dispatch
                    )
                    .unwrap();
                }
                Effect::Recall { step, .. } => writeln!(text, "  > recall {step}").unwrap(),
                Effect::Timer { at } => {
                    writeln!(text, "  > timer in {} ms", at.as_millis() - self.now.as_millis()).unwrap();
                }
                Effect::Appended { ended: true, .. } => writeln!(text, "  > ended").unwrap(),
                Effect::Appended { .. } | Effect::Notice { .. } | Effect::Moved { .. } => {}
            }
        }
        text
    }

    fn events(&self) -> Vec<(Key, Event)> {
        let rows = self.tables.iter().filter_map(|(key, row)| match row {
            Row::Event(event, _) => Some((key.clone(), Event::clone(event))),
            _ => None,
        });
        rows.collect()
    }

    fn show(&self, id: SessionId) -> String {
        let Some(row) = self.tables.session(id) else { return "no such session\n".into() };
        let mut text = format!(
            "{}: steps {}, tokens {}, active {}, waiting {}\n",
            row.status.name(),
            row.usage.steps,
            row.usage.models.tokens_in,
            row.active,
            row.waiting
        );
        let definition = self.tables.definition(row.definition).unwrap();
        let (from, to) = (Key::Step(id, StepId::default()), Key::Step(id.successor(), StepId::default()));
        for (key, row) in self.tables.scan(&from, &to, usize::MAX) {
            if let (Key::Step(_, step), Row::Step(row)) = (key, row) {
                let name = &definition.nodes[usize::from(step.node)].name;
                writeln!(text, "  {step} {name} {} output {:?}", row.status.name(), row.output).unwrap();
            }
        }
        text
    }
}

/// When a session may begin: `priority=`, `delay=`, `after=`, `lock=`, `limit=`, `hold=` and a value of `if_locked`.
fn admission(now: Timestamp, rest: &[&str]) -> Admission {
    let option = |key: &str| rest.iter().find_map(|word| word.strip_prefix(key));
    Admission {
        priority: option("priority=").map_or_else(Priority::default, |name| {
            Priority::ALL.into_iter().find(|of| of.name() == name).unwrap()
        }),
        not_before: option("after=").map(|ms| now.plus_millis(ms.parse().unwrap())),
        delay_ms: option("delay=").map_or(0, |ms| ms.parse().unwrap()),
        lock: option("lock=").map(|key| Lock {
            key: key.into(),
            limit: option("limit=").map_or(1, |limit| limit.parse().unwrap()),
            if_locked: IfLocked::ALL.into_iter().find(|of| rest.contains(&of.name())).unwrap_or_default(),
            hold_ms: option("hold=").map_or(0, |ms| ms.parse().unwrap()),
        }),
        fairness_key: String::new(),
        budgets: Vec::new(),
        trial: None,
        fairness_weight: None,
    }
}

fn approve(session: SessionId, decision: Decision) -> Command {
    Command::Approve {
        session,
        step: None,
        approval: Approval { decision, by: "ann".into(), approver: None, question: None },
    }
}

fn session(number: &str) -> SessionId {
    SessionId::new(RegionId(0), ShardId(0), number.parse().unwrap())
}

fn json(text: &str) -> Value {
    Value::from(text.to_owned())
}

fn describe(event: &Event) -> String {
    let step = event.step.map(|step| format!(" {step}")).unwrap_or_default();
    let detail = match &event.data {
        EventData::StepFailed { attempt, retry_at, .. } => {
            format!(" attempt {attempt}{}", if retry_at.is_some() { ", again" } else { ", for good" })
        }
        EventData::SessionFailed { failure } => format!(" {}", failure.code),
        EventData::StepSuspected { end } => format!(" node {} start {}", end.node, end.start),
        EventData::IterationStarted { iteration: number }
        | EventData::RecoveryStarted { recovery: number } => {
            format!(" {number}")
        }
        EventData::ItemFailed { index } => format!(" {index}"),
        EventData::SessionQueued { lock, until } => {
            let lock = lock.as_ref().map(|lock| format!(" for lock {lock}")).unwrap_or_default();
            format!("{lock}{}", if until.is_some() { ", delayed" } else { "" })
        }
        EventData::ToolsCalled { turn, calls, .. } => format!(" turn {turn}, tools {calls:?}"),
        EventData::ResultSaved { previous, saved } => {
            let previous = previous.map(|seq| format!(" after {seq}")).unwrap_or_default();
            format!(" {}{}{previous}", saved.name, if saved.result.is_ok() { "" } else { " failed" })
        }
        EventData::TaskSuspended { name, .. } => format!(" {name}"),
        EventData::WaitOpened(wait) => format!(" {}", wait.name),
        EventData::TaskResumed { name, signal, previous } => {
            let by = if signal.is_some() { " by a signal" } else { "" };
            format!(" {name}{by} after {previous}")
        }
        _ => String::new(),
    };
    let Seq(seq) = event.seq;
    format!("{seq} {}{step}{detail}", event.data.kind())
}
