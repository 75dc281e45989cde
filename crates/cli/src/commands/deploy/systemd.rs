//! The files for systemd: for each host, a tree to copy to its root.

use anyhow::ensure;

use super::{
    directory::Files,
    plan::{Plan, WORKERS, toml_file, url},
    settings::{self, CERTS, FILES},
};

const NODE_UNIT: &str = include_str!("../../../../../deploy/systemd/orchestra.service");
const UP_UNIT: &str = include_str!("../../../../../deploy/systemd/orchestra-up.service");
const UNITS: &str = "/etc/systemd/system";
/// Has a file for each variable with a secret, which only root may read.
const SECRETS: &str = "/etc/orchestra/secrets";
const HEAD: &str = "# Written by `orchestra deploy generate`.";

/// Returns the files, and what the operator does with them.
pub(super) fn generate(plan: &Plan) -> anyhow::Result<(Files, Vec<String>)> {
    for (table, to) in plan.stores(false) {
        let is_plain = to.chars().all(|char| char.is_alphanumeric() || "/._-".contains(char));
        ensure!(
            to.starts_with('/') && is_plain,
            "{table}.to: a unit needs s3:// or an absolute path of letters, digits and /._-; found {to:?}"
        );
    }
    let (name, unit) =
        if plan.world.is_some() { ("orchestra-up", UP_UNIT) } else { ("orchestra", NODE_UNIT) };
    let mut files = Files::new();
    for host in &plan.hosts {
        let mut add = |path: String, text: String| {
            files.insert(format!("{host}{path}"), text);
        };
        // Without a path, systemd finds the program of a package as well as one in /usr/local/bin.
        let command = if plan.world.is_some() {
            add("/etc/orchestra/world.toml".into(), toml_file(&plan.settings)?);
            format!("orchestra up /etc/orchestra/world.toml --host {host}")
        } else {
            let mut table = plan.node_settings(host.parse().ok(), plan.ports);
            settings::set(&mut table, ["node", "name"], host.as_str());
            if host.parse::<std::net::IpAddr>().is_err() {
                settings::set(&mut table, ["node", "advertise"], host.as_str());
            }
            add("/etc/orchestra/node.toml".into(), toml_file(&table)?);
            "orchestra node --config /etc/orchestra/node.toml".to_owned()
        };
        add(format!("{UNITS}/{name}.service"), unit.to_owned());
        add(format!("{UNITS}/{name}.service.d/generated.conf"), drop_in(plan, host, &command));
        for (name, text) in &plan.files {
            add(format!("{FILES}/{name}"), text.clone());
        }
        // A host of the witness alone belongs to no region, and so has no tasks.
        if plan.machine(host).is_none_or(|machine| machine.router.is_some()) {
            for queue in &plan.queues {
                add(format!("{UNITS}/orchestra-worker-{queue}.service"), worker_unit(plan, host, queue));
            }
        }
    }
    Ok((files, steps(plan, name)))
}

/// What differs from the unit as it is shipped.
fn drop_in(plan: &Plan, host: &str, command: &str) -> String {
    // An empty value discards those of the unit.
    let mut lines = vec![format!("{HEAD}\n[Service]\nExecStart=\nExecStart={command}\nLoadCredential=")];
    for name in plan.secrets(host) {
        lines.push(format!("LoadCredential={name}:{SECRETS}/{name}\nEnvironment={name}_FILE=%d/{name}"));
    }
    lines.push(format!("TimeoutStopSec={}", plan.stop_seconds()));
    lines.extend(plan.memory_mib(host).map(|mib| format!("MemoryMax={mib}M")));
    lines.extend(plan.stores(false).into_iter().map(|(_, to)| format!("ReadWritePaths=-{to}")));
    lines.join("\n") + "\n"
}

fn worker_unit(plan: &Plan, host: &str, queue: &str) -> String {
    let endpoints = plan.endpoints(host, plan.ports[1]);
    format!(
        "{HEAD}
[Unit]
Description=Orchestra worker of the queue {queue}
Wants=network-online.target
After=network-online.target
AssertFileIsExecutable={WORKERS}/{queue}
StartLimitIntervalSec=0

[Service]
Type=exec
ExecStart=orchestra run-worker --endpoints {endpoints} --queue {queue} -- {WORKERS}/{queue}
Environment=ORCHESTRA_CA=%d/ca.pem
LoadCredential=ca.pem:{CERTS}/ca.pem
EnvironmentFile=/etc/orchestra/worker.env
DynamicUser=yes
ProtectHome=yes
PrivateDevices=yes
CapabilityBoundingSet=
Restart=on-failure
RestartSec=1
# On SIGTERM, running tasks get 300 seconds to finish.
KillMode=mixed
TimeoutStopSec=310

[Install]
WantedBy=multi-user.target
"
    )
}

fn steps(plan: &Plan, unit: &str) -> Vec<String> {
    let tokens: Vec<String> = plan.tokens().into_iter().collect();
    let mut steps = vec![
        format!(
            "- Run `{}`, unless you have an authority of your own.",
            plan.certificates_command("certs", &[])
        ),
        format!("- Choose a different random text for each of these tokens: {}.", tokens.join(", ")),
        format!("- On each of {}, as root:", plan.hosts.join(", ")),
        "  - Install the program, and copy the directory of the host: `cp -r HOST/etc /`.".to_owned(),
        format!(
            "  - Copy ca.pem, node.pem and node.key to {CERTS}, and run `groupadd -f --system orchestra-certs; \
             chgrp -R orchestra-certs {CERTS}; chmod -R g+rX {CERTS}`."
        ),
        format!("  - Write each secret that generated.conf loads to {SECRETS}/NAME, with mode 0600."),
    ];
    for (table, to) in plan.stores(false) {
        steps.push(format!(
            "  - Mount the shared directory of [{table}] at {to}, writable for the unit's user."
        ));
    }
    if !plan.stores(true).is_empty() {
        let file = if plan.world.is_some() { "world.env" } else { "node.env" };
        steps.push(format!("  - Write the AWS_* variables for the object store to /etc/orchestra/{file}."));
    }
    let mut units = vec![unit.to_owned()];
    if !plan.queues.is_empty() {
        let token = plan.worker_variable();
        steps.push(format!(
            "  - Write ORCHESTRA_TOKEN=<{token}> to /etc/orchestra/worker.env, with mode 0600."
        ));
    }
    for queue in &plan.queues {
        steps.push(format!(
            "  - Write the executable {WORKERS}/{queue}, which runs for each task of that queue."
        ));
        units.push(format!("orchestra-worker-{queue}"));
    }
    steps.push(format!("  - Run `systemctl daemon-reload; systemctl enable --now {}`.", units.join(" ")));
    steps.push(if plan.world.is_some() {
        "- Once, with the tokens in their variables: `orchestra regions init /etc/orchestra/world.toml`."
            .to_owned()
    } else {
        format!(
            "- Once, with the value of {} in ORCHESTRA_TOKEN: `orchestra cluster init --url {} --ca certs/ca.pem`.",
            plan.admin_variable(),
            url(&plan.hosts[0], plan.ports[0])
        )
    });
    steps
}
