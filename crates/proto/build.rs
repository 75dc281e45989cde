//! Compiles `/proto` without a `protoc`.

use std::{env, fs, path::PathBuf};

use prost::Message as _;

const ROOT: &str = "../../proto";
const STORAGE: &str = "orchestra/storage/v1/records.proto";
const SLA: &str = "orchestra/sla/v1/sla.proto";
const PEER: [&str; 4] = [
    "orchestra/peer/v1/peer.proto",
    "orchestra/peer/v1/work.proto",
    "orchestra/peer/v1/partner.proto",
    "orchestra/peer/v1/world.proto",
];
const API: [&str; 4] = [
    "orchestra/v1/sessions.proto",
    "orchestra/v1/workers.proto",
    "orchestra/v1/memory.proto",
    "orchestra/v1/schedules.proto",
];
/// Large fields of stored records, which would make every command and event as large.
const BOXED: &[&str] = &[
    "report",
    "approver",
    "UpdateToken.update.create",
    "ResolveStep.resolution.replied",
    "SessionRow.tree",
    "SessionRow.review",
    "Admission.trial",
    "ResolveStep.resolution.child",
    "ResolveStep.resolution.opened",
    "SavedResult.part",
    "Command.kind.put_definition",
    "Command.kind.start_session",
    "Command.kind.import_session",
    "Command.kind.import_stage",
    "Command.kind.update_audit",
    "Command.kind.update_schedule",
];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let root = PathBuf::from(env::var("CARGO_MANIFEST_DIR")?).join(ROOT);
    // A relative path, so that a copy of the source in another directory can reuse the build.
    println!("cargo:rerun-if-changed={ROOT}");
    let out = PathBuf::from(env::var("OUT_DIR")?);
    let public = protox::compile(API, [&root])?;
    fs::write(out.join("descriptors.bin"), public.encode_to_vec())?;
    tonic_prost_build::configure()
        .bytes(".orchestra")
        .boxed("Save.recorded")
        .boxed("Saved.recorded")
        .codec_path("crate::codec::SmallBuffers")
        .compile_fds(public)?;
    let storage = BOXED.iter().fold(tonic_prost_build::configure(), |config, field| config.boxed(field));
    let records = protox::compile([STORAGE], [&root])?;
    fs::write(out.join("storage.bin"), records.encode_to_vec())?;
    storage.bytes(".orchestra").compile_fds(records)?;
    tonic_prost_build::configure().bytes(".orchestra").compile_fds(protox::compile([SLA], [&root])?)?;
    // Peer messages contain storage records and messages of workers: reuse the types generated above instead of
    // generating them again. The same goes for the service of workers, whose code would replace the file of the API.
    let mut peer = protox::compile(PEER, [&root])?;
    peer.file
        .iter_mut()
        .filter(|file| file.package() == "orchestra.v1")
        .for_each(|file| file.service.clear());
    tonic_prost_build::configure()
        .bytes(".orchestra")
        .extern_path(".orchestra.storage.v1", "crate::storage")
        .extern_path(".orchestra.v1", "crate::api")
        .compile_fds(peer)?;
    Ok(())
}
