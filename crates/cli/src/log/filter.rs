//! Parses log levels such as `warn,engine=debug`.
//!
//! The names of modules are part of users' settings, so a module that moves keeps its former name as an alias.

use tracing_subscriber::EnvFilter;

/// Each alias, and a module that it stands for. Submodules that have kept their names need no entry.
const ALIASES: &[(&str, &str)] = &[
    ("consensus::net::service", "consensus::net::snapshots"),
    ("engine::workers", "workers"),
    ("memory::embedding", "memory::backlog"),
    ("server", "api"),
    ("server", "auth"),
    ("server", "edge"),
    ("server", "gateway"),
    ("server", "service"),
    ("server", "telemetry"),
    ("server::gauges", "telemetry::exporter"),
    ("server::http::cluster", "service::cluster"),
    ("server::http::ui", "dashboard"),
    ("server::partner", "regions"),
    ("server::partner::confirm", "regions::replication::confirm"),
    ("server::partner::consent", "regions::partner::lease"),
    ("server::partner::consent", "regions::takeover::consent"),
    ("server::partner::copy", "regions::replication::copy"),
    ("server::partner::follow", "regions::replication::follow"),
    ("server::partner::known", "regions::link::known"),
    ("server::partner::promote", "regions::takeover::promote"),
    ("server::roles", "service::workflows::roles"),
    ("server::router", "router"),
    ("server::schedules", "service::schedules::firing"),
    ("server::sessions::output", "service::sessions::large"),
    ("server::sessions::schedules", "service::schedules"),
];

/// Builds the filter for these levels. An error says what was expected.
pub(crate) fn parse(levels: &str) -> Result<EnvFilter, String> {
    let mut directives = aliased_directives(levels);
    if !levels.is_empty() {
        // The MCP library logs what servers say, which may echo a secret. Its errors are in the failures of steps.
        directives.push("rmcp=off".to_owned());
    }
    directives.push(levels.to_owned());
    EnvFilter::try_new(directives.join(",")).map_err(|error| {
        format!("{levels:?}: {error}; expected a level, or levels per module, such as warn,engine=debug")
    })
}

/// Repeats each directive for the modules that its target selects through an alias.
///
/// A target selects every module whose name begins with it, and the longest target decides.
fn aliased_directives(levels: &str) -> Vec<String> {
    let mut directives: Vec<(&str, &str)> = levels
        .split(',')
        .map(|directive| directive.split_at(directive.find(['=', '[']).unwrap_or(directive.len())))
        .filter(|(target, _)| !target.is_empty())
        .collect();
    // Two targets may stand for the same module. The later directive wins then, so it must be the more specific one.
    directives.sort_by_key(|(target, _)| target.len());
    let mut aliased = Vec::new();
    for (target, rest) in &directives {
        for (alias, module) in ALIASES {
            let submodule = if alias.starts_with(target) { Some("") } else { target.strip_prefix(alias) };
            let Some(submodule) = submodule else { continue };
            let module = format!("{module}{submodule}");
            // A level that is set under a module's own name takes precedence over its aliases.
            if !directives.iter().any(|(target, rest)| module.starts_with(target) && !rest.starts_with('[')) {
                aliased.push(module + rest);
            }
        }
    }
    aliased
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use tracing::Level;
    use tracing_subscriber::filter::Targets;

    use super::*;

    #[test]
    fn former_names_select_the_modules_that_have_moved() {
        for (levels, module, logs_info) in [
            ("warn,server=info", "server::startup", true),
            ("warn,server=info", "gateway::http::system", true),
            ("warn,server=info", "router::forward", true),
            ("warn,server=info", "workers::pool", false),
            ("info,server=off", "service::backups::schedule", false),
            ("warn,server::partner=info", "regions::link::known", true),
            ("warn,server::partner=info", "router::regions", false),
            ("warn,server::partner::follow=info", "regions::replication::follow", true),
            ("warn,server::partner::follow=info", "regions::replication::copy", false),
            ("server::traces", "telemetry::traces::export", true),
            ("server::traces", "telemetry::alerts", false),
            ("warn,server::error=info", "service::errors", true),
            ("warn,server::http=info", "service::cluster::members", true),
            ("warn,consensus::net::service=info", "consensus::net::snapshots", true),
            ("warn,memory::embedding=info", "memory::backlog", true),
            ("warn,server::sessions::output=info", "service::sessions::large", true),
            ("warn,engine=info", "workers::pool", true),
            ("warn,engine::workers::pool=info", "workers::pool::delivery", true),
            ("warn,engine::workers::pool=info", "workers::matching", false),
            ("engine::workers=warn,engine=info", "workers::pool", false),
            ("server::partner=info,server=warn", "regions::takeover::promote", true),
            ("server=info,server=warn", "edge::accept::gate", false),
            ("regions=info,server=warn", "regions::takeover::promote", true),
            ("info,openraft=error", "regions::tasks", true),
        ] {
            // Unlike the filter itself, `Targets` can be asked about a module without an event from there.
            let targets: Targets = parse(levels).unwrap().to_string().parse().unwrap();
            assert_eq!(targets.would_enable(module, &Level::INFO), logs_info, "{module} with {levels}");
        }
    }

    #[test]
    fn errors_quote_the_levels_as_they_were_given() {
        let error = parse("server=loud").unwrap_err();
        assert!(error.starts_with("\"server=loud\": "), "{error}");
    }

    #[test]
    fn every_alias_stands_for_a_module_that_exists() {
        for (_, module) in ALIASES {
            let (package, inner) = module.split_once("::").unwrap_or((module, "lib"));
            let source = Path::new(env!("CARGO_MANIFEST_DIR")).with_file_name(package).join("src");
            let path = source.join(inner.replace("::", "/"));
            assert!(path.is_dir() || path.with_extension("rs").is_file(), "{module}");
        }
    }
}
