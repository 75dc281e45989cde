//! The files for Docker Compose: a container for each host and each queue, all on one machine.

use std::net::IpAddr;

use anyhow::ensure;
use serde_json::{Map, Value, json};
use toml::Table;

use super::{
    directory::Files,
    plan::{Plan, WORKERS, toml_file, url},
    settings::{self, CERTS, FILES},
};

const PORTS: [u16; 3] = [7100, 7101, 7102];
const ROUTER_PORT: u16 = 7000;
/// The limit of a node if the configuration has none, in MiB.
const MEMORY_MIB: u64 = 2_048;
const SETUP: &str = include_str!("compose-setup.sh");

/// Returns the files, and what the operator does with them.
pub(super) fn generate(plan: &Plan) -> anyhow::Result<(Files, Vec<String>)> {
    for host in &plan.hosts {
        ensure!(
            host.parse::<IpAddr>().is_err(),
            "a container cannot have the address {host}: give the host a name"
        );
        let is_taken =
            ["init", "router", "redis", "localhost"].contains(&host.as_str()) || host.starts_with("worker-");
        ensure!(!is_taken, "the name {host} is taken by another service: rename the host");
    }
    let mut files: Files =
        plan.files.iter().map(|(name, text)| (format!("config/{name}"), text.clone())).collect();
    let mut services = Map::new();
    if plan.world.is_some() {
        files.insert("config/world.toml".into(), toml_file(&with_stores(plan, plan.settings.clone()))?);
        add_world(plan, &mut services);
    } else {
        files.insert("config/node.toml".into(), toml_file(&node_settings(plan))?);
        files.insert("config/router.toml".into(), toml_file(&router_settings(plan)?)?);
        add_cluster(plan, &mut services);
    }
    let volumes: Map<String, Value> = plan.hosts.iter().map(|host| (host.clone(), json!({}))).collect();
    let document = workflow::yaml::write(&json!({"services": services, "volumes": volumes}));
    files.insert(
        "compose.yaml".into(),
        format!("# Written by `orchestra deploy generate`. See README.txt.\n{document}"),
    );
    files.insert("setup.sh".into(), setup(plan));
    files.insert(".gitignore".into(), "/.env\n/private/\n".into());
    Ok((files, steps(plan)))
}

fn steps(plan: &Plan) -> Vec<String> {
    let mut steps = vec![format!("- Build or load the image {}.", plan.image)];
    let worker = |queue: &String| {
        format!("- Write the executable workers/{queue}, which runs for each task of that queue.")
    };
    steps.extend(plan.queues.iter().map(worker));
    steps.extend(plan.keys().iter().map(|name| format!("- Add {name}=... to .env.")));
    if !plan.stores(true).is_empty() {
        steps.push("- Add the AWS_* variables for the object store to .env.".into());
    }
    steps.push(
        "- Run `./setup.sh`, which creates certificates and tokens, and `docker compose up --detach`.".into(),
    );
    steps.push(format!(
        "- Connect with --url https://localhost:{ROUTER_PORT} --ca private/certs/ca.pem, and {} of .env as the token.",
        plan.admin_variable()
    ));
    steps
}

fn setup(plan: &Plan) -> String {
    let words = |words: Vec<String>| words.join(" ");
    let stores = plan.stores(false).into_iter().map(|(table, _)| table);
    SETUP
        .replace("@CERTIFICATES@", &plan.certificates_command("private/certs", &["router"]))
        .replace("@STORES@", &words(stores.collect()))
        .replace("@TOKENS@", &words(plan.tokens().into_iter().collect()))
        .replace("@KEYS@", &words(plan.keys()))
        .replace("@QUEUES@", &words(plan.queues.iter().cloned().collect()))
}

/// Where a container has the directory of `[backup]` or `[archive]`.
fn store_path(table: &str) -> String {
    format!("/srv/{table}")
}

fn with_stores(plan: &Plan, mut table: Table) -> Table {
    for (name, _) in plan.stores(false) {
        if let Some(store) =
            name.split('.').try_fold(&mut table, |table, key| table.get_mut(key)?.as_table_mut())
        {
            store.insert("to".into(), store_path(&name).into());
        }
    }
    table
}

/// Whether the deployment brings a Redis of its own.
fn has_redis(plan: &Plan) -> bool {
    plan.config.redis.is_none() && plan.hosts.len() > 1
}

fn node_settings(plan: &Plan) -> Table {
    let mut table = with_stores(plan, plan.node_settings(None, PORTS));
    if has_redis(plan) {
        settings::set(&mut table, ["redis", "url"], "redis://redis:6379");
    }
    // All requests come from the address of the router, which applies this limit to its clients.
    let connections = i64::try_from(plan.config.http.connections).unwrap_or(i64::MAX);
    settings::set(&mut table, ["http", "connections_per_address"], connections);
    table
}

fn router_settings(plan: &Plan) -> anyhow::Result<Table> {
    let urls: Vec<String> = plan.hosts.iter().map(|host| url(host, PORTS[0])).collect();
    let mut http = plan.config.http.clone();
    http.hosts.push("router".into());
    let mut table = Table::new();
    table.insert("listen".into(), format!("0.0.0.0:{ROUTER_PORT}").into());
    table.insert("region".into(), "default".into());
    table.insert("ca".into(), format!("{CERTS}/ca.pem").into());
    table.insert("http".into(), toml::Value::try_from(http)?);
    settings::set_certificates(&mut table);
    settings::set(&mut table, ["log", "format"], toml::Value::try_from(plan.config.log.format)?);
    let mut region = Table::new();
    region.insert("number".into(), i64::from(plan.config.node.region).into());
    region.insert("urls".into(), urls.into());
    settings::set(&mut table, ["regions", "default"], region);
    Ok(table)
}

/// A container with what all have in common, and the settings in `own`.
fn service(image: &str, memory_mib: u64, own: Value) -> Value {
    let mut service = json!({
        "image": image,
        "restart": "unless-stopped",
        "mem_limit": format!("{memory_mib}m"),
        "read_only": true,
        "tmpfs": ["/tmp"],
        "cap_drop": ["ALL"],
        "security_opt": ["no-new-privileges:true"],
        "logging": {"driver": "json-file", "options": {"max-size": "10m", "max-file": "5"}},
    });
    if let (Value::Object(service), Value::Object(own)) = (&mut service, own) {
        service.extend(own);
    }
    service
}

fn health(path: &str) -> Value {
    json!({"test": ["CMD", "orchestra-healthcheck", path], "interval": "10s", "timeout": "5s", "start_period": "5m"})
}

/// The value of a variable in `.env`.
fn reference(name: &str) -> Value {
    format!("${{{name}:?run ./setup.sh}}").into()
}

fn mounts() -> Vec<String> {
    vec![format!("./config:{FILES}:ro"), format!("./private/certs:{CERTS}:ro")]
}

/// For clients, which must not see the key of the nodes.
fn authority_mount() -> String {
    format!("./private/certs/ca.pem:{CERTS}/ca.pem:ro")
}

fn host_service(plan: &Plan, host: &str, command: &[&str]) -> Value {
    let mut environment: Map<String, Value> =
        plan.secrets(host).into_iter().map(|name| (name.clone(), reference(&name))).collect();
    if !plan.stores(true).is_empty() {
        // Without a value, Compose passes on those that are set.
        let names = [
            "ACCESS_KEY_ID",
            "SECRET_ACCESS_KEY",
            "SESSION_TOKEN",
            "REGION",
            "DEFAULT_REGION",
            "ENDPOINT",
            "ALLOW_HTTP",
        ];
        environment.extend(names.map(|name| (format!("AWS_{name}"), Value::Null)));
    }
    let mut volumes = mounts();
    volumes.push(format!("{host}:/var/lib/orchestra"));
    volumes.extend(
        plan.stores(false).into_iter().map(|(table, _)| format!("./private/{table}:{}", store_path(&table))),
    );
    let own = json!({
        "command": command,
        "environment": environment,
        "volumes": volumes,
        "stop_grace_period": format!("{}s", plan.stop_seconds()),
        // Not readiness: `init` waits for this, and nothing is ready before it has run.
        "healthcheck": health("/health/live"),
    });
    service(&plan.image, plan.memory_mib(host).unwrap_or(MEMORY_MIB), own)
}

/// Founds what does not exist yet. It waits for all hosts, so that one with a new disk finds the others.
fn init_service(
    plan: &Plan,
    command: &[&str],
    environment: &Map<String, Value>,
    volumes: &[String],
) -> Value {
    let hosts: Map<String, Value> =
        plan.hosts.iter().map(|host| (host.clone(), json!({"condition": "service_healthy"}))).collect();
    let own = json!({
        "command": command,
        "environment": environment,
        "volumes": volumes,
        "restart": "on-failure",
        "depends_on": hosts,
        "healthcheck": {"disable": true},
    });
    service(&plan.image, 256, own)
}

fn after_init() -> Value {
    json!({"init": {"condition": "service_completed_successfully"}})
}

fn add_cluster(plan: &Plan, services: &mut Map<String, Value>) {
    for host in &plan.hosts {
        let mut node = host_service(plan, host, &["node", "--config", &format!("{FILES}/node.toml")]);
        node["environment"]["ORCHESTRA_NAME"] = host.as_str().into();
        node["environment"]["ORCHESTRA_ADVERTISE"] = host.as_str().into();
        services.insert(host.clone(), node);
    }
    let (first, ca) = (url(&plan.hosts[0], PORTS[0]), format!("{CERTS}/ca.pem"));
    let token = Map::from_iter([("ORCHESTRA_TOKEN".to_owned(), reference(plan.admin_variable()))]);
    let command = ["cluster", "init", "--url", first.as_str(), "--ca", ca.as_str()];
    services.insert("init".into(), init_service(plan, &command, &token, &[authority_mount()]));
    let router = json!({
        "command": ["router", "--config", format!("{FILES}/router.toml")],
        // Only the health check reads this.
        "environment": {"ORCHESTRA_HTTP": format!("127.0.0.1:{ROUTER_PORT}")},
        "ports": [format!("127.0.0.1:{ROUTER_PORT}:{ROUTER_PORT}")],
        "volumes": mounts(),
        "stop_grace_period": "40s",
        "depends_on": after_init(),
        "healthcheck": health("/health/ready"),
    });
    services.insert("router".into(), service(&plan.image, 512, router));
    if has_redis(plan) {
        let redis = json!({
            "command": ["redis-server", "--save", "", "--maxmemory", "256mb", "--maxmemory-policy", "volatile-lru"],
            // Without capabilities, the image cannot change to this user by itself.
            "user": "redis",
            "healthcheck": {"test": ["CMD", "redis-cli", "ping"], "interval": "10s", "timeout": "5s"},
        });
        services.insert("redis".into(), service("redis:8", 384, redis));
    }
    add_workers(plan, "worker", &plan.hosts[0], services);
}

/// The routers get consecutive ports on this machine.
fn add_world(plan: &Plan, services: &mut Map<String, Value>) {
    let (file, mut published) = (format!("{FILES}/world.toml"), ROUTER_PORT);
    for host in &plan.hosts {
        let Some(machine) = plan.machine(host) else { continue };
        let mut container = host_service(plan, host, &["up", file.as_str(), "--host", host.as_str()]);
        container["init"] = true.into();
        if plan.config.capacity.memory_mib.is_none() {
            container["mem_limit"] = format!("{}m", MEMORY_MIB * machine.nodes.len().max(1) as u64).into();
        }
        let router = machine.router.map(|router| router.listen.port());
        let witness = machine.witnesses.get("witness").map(|witness| witness.node.http.port());
        // Only the health check reads this.
        let checked = router.or(witness).unwrap_or_default();
        container["environment"]["ORCHESTRA_HTTP"] = format!("127.0.0.1:{checked}").into();
        if let Some(port) = router {
            container["ports"] = json!([format!("127.0.0.1:{published}:{port}")]);
            published += 1;
        }
        services.insert(host.clone(), container);
    }
    let world = plan.world.iter();
    let names =
        world.flat_map(|world| world.token_variable().into_iter().chain(world.witness_token_variable()));
    let tokens: Map<String, Value> = names.map(|name| (name.to_owned(), reference(name))).collect();
    let volumes = [format!("./config:{FILES}:ro"), authority_mount()];
    services
        .insert("init".into(), init_service(plan, &["regions", "init", file.as_str()], &tokens, &volumes));
    for (region, hosts) in &plan.regions {
        add_workers(plan, &format!("worker-{region}"), &hosts[0], services);
    }
}

/// Adds a worker for each queue, for the cluster or the region of `host`.
fn add_workers(plan: &Plan, prefix: &str, host: &str, services: &mut Map<String, Value>) {
    let endpoints = plan.endpoints(host, PORTS[1]);
    for queue in &plan.queues {
        let program = format!("{WORKERS}/{queue}");
        // If the file is missing, the container does not start, instead of failing every task.
        let mount = json!({
            "type": "bind",
            "source": format!("./workers/{queue}"),
            "target": program,
            "read_only": true,
            "bind": {"create_host_path": false},
        });
        let worker = json!({
            "entrypoint": ["orchestra"],
            "command": ["run-worker", "--endpoints", endpoints, "--queue", queue, "--", program],
            "environment": {
                "ORCHESTRA_TOKEN": reference(plan.worker_variable()),
                "ORCHESTRA_CA": format!("{CERTS}/ca.pem"),
            },
            "volumes": [authority_mount(), mount],
            "init": true,
            "stop_grace_period": "310s",
            "depends_on": after_init(),
            "healthcheck": {"disable": true},
        });
        let image = plan.worker_image.as_ref().unwrap_or(&plan.image);
        services.insert(format!("{prefix}-{queue}"), service(image, 1_024, worker));
    }
}
