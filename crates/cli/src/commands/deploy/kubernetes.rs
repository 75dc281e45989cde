//! The files for Kubernetes: the Helm chart, and its values for one cluster or for each region.

use std::net::IpAddr;

use anyhow::ensure;
use serde_json::{Map, Value, json};

use super::{
    directory::Files,
    plan::{Plan, WORKERS, toml_file},
};

/// The path and the text of every file in `deploy/helm/orchestra`, as the build script lists them.
const CHART: &[(&str, &str)] = include!(concat!(env!("OUT_DIR"), "/chart.rs"));
/// The Secrets that the operator creates.
const SECRETS: &str = "orchestra-external";
const CERTIFICATE: &str = "orchestra-world-tls";

/// Returns the files, and what the operator does with them.
pub(super) fn generate(plan: &Plan) -> anyhow::Result<(Files, Vec<String>)> {
    ensure!(
        !plan.has_named_hosts,
        "--hosts does not apply to Kubernetes, which names the pods itself: use --nodes"
    );
    for host in &plan.hosts {
        ensure!(host.parse::<IpAddr>().is_err(), "a pod cannot listen on {host}: give the host a DNS name");
        ensure!(
            plan.world.is_none() || plan.regions.values().flatten().any(|other| other == host),
            "the chart runs only the hosts of regions, and {host} is in none: list one of those in [witness]"
        );
    }
    let mut files: Files =
        CHART.iter().map(|(path, text)| (format!("chart/{path}"), (*text).to_owned())).collect();
    let mut steps = vec![format!("- Push the image {} to where Kubernetes finds it.", plan.image)];
    if !plan.queues.is_empty() && plan.worker_image.is_none() {
        files.insert("workers/Dockerfile".into(), format!("FROM {}\nCOPY . {WORKERS}/\n", plan.image));
        steps.extend(plan.queues.iter().map(|queue| format!("- Write the executable workers/{queue}.")));
        steps.push(format!("- Run `docker build --tag {} workers`, and push that too.", worker_image(plan)));
    } else {
        steps.extend(
            plan.queues
                .iter()
                .map(|queue| format!("- The workers' image needs the executable {WORKERS}/{queue}.")),
        );
    }
    let secrets = secrets(plan);
    if !secrets.is_empty() {
        let flags: Vec<String> = secrets.iter().map(|name| format!("--from-literal {name}=...")).collect();
        steps.push(format!("- Run `kubectl create secret generic {SECRETS} {}`.", flags.join(" ")));
    }
    for (table, to) in plan.stores(false) {
        steps.push(format!(
            "- For [{table}], add extraVolumes and extraVolumeMounts that give all nodes one volume at {to}."
        ));
    }
    if !plan.stores(true).is_empty() {
        steps.push(
            "- For the object store, add the AWS_* variables to secretEnv, or a role to serviceAccount."
                .into(),
        );
    }
    let settings = toml_file(&plan.settings)?;
    let mut add = |name: String, values: Value| {
        let head = "# Written by `orchestra deploy generate`. chart/values.yaml explains all values.";
        files.insert(name, format!("{head}\n{}", workflow::yaml::write(&values)));
    };
    if plan.world.is_some() {
        steps.push(format!(
            "- Run `{}`, and `kubectl create secret generic {CERTIFICATE} --from-file tls.crt=certs/node.pem \
             --from-file tls.key=certs/node.key --from-file ca.crt=certs/ca.pem`. All regions need the same Secrets.",
            plan.certificates_command("certs", &[])
        ));
        for (region, hosts) in &plan.regions {
            let mut values = values(plan, &hosts[0]);
            values["tls"] = json!({"secretName": CERTIFICATE});
            values["world"] = json!({"region": region, "file": settings});
            add(format!("values-{region}.yaml"), values);
            steps.push(format!(
                "- In {region}, run `helm upgrade --install orchestra ./chart --values values-{region}.yaml`."
            ));
        }
    } else {
        let mut values = values(plan, &plan.hosts[0]);
        values["replicas"] = plan.hosts.len().into();
        values["routers"] = json!({"replicas": if plan.hosts.len() > 1 { 2 } else { 0 }});
        values["config"] = settings.into();
        add("values.yaml".into(), values);
        steps.push("- Run `helm upgrade --install orchestra ./chart --values values.yaml`.".into());
    }
    Ok((files, steps))
}

/// The variables that the operator provides. The chart generates the tokens of one cluster.
fn secrets(plan: &Plan) -> Vec<String> {
    let tokens = plan.tokens().into_iter().filter(|_| plan.world.is_some());
    tokens.chain(plan.keys()).collect()
}

/// The values that a cluster and a region have in common.
fn values(plan: &Plan, host: &str) -> Value {
    let (repository, tag) = split_image(&plan.image);
    let reference = |name: String| (name.clone(), json!({"name": SECRETS, "key": name}));
    let secrets: Map<String, Value> = secrets(plan).into_iter().map(reference).collect();
    let mut values = json!({
        "image": {"repository": repository, "tag": tag},
        "secretEnv": secrets,
        "files": plan.files,
        "workers": workers(plan),
    });
    if let Some(mib) = plan.memory_mib(host) {
        let memory = json!({"memory": format!("{mib}Mi")});
        values["resources"] = json!({"requests": memory, "limits": memory});
    }
    if let Some(tier) = plan.config.tier {
        values["resources"]["requests"]["cpu"] = tier.cpus().to_string().into();
    }
    values
}

fn workers(plan: &Plan) -> Map<String, Value> {
    let is_autoscaled = plan.config.tier.is_some_and(|tier| i64::from(tier) == 4);
    let mut workers = Map::new();
    for queue in &plan.queues {
        // Kubernetes allows less in names than queues do, so two queues may come to the same one.
        let stem: String = queue.to_ascii_lowercase().replace('_', "-").chars().take(40).collect();
        let stem = Some(stem.trim_matches('-')).filter(|stem| !stem.is_empty()).unwrap_or("queue");
        let (mut name, mut number) = (stem.to_owned(), 1);
        while workers.contains_key(&name) {
            number += 1;
            name = format!("{stem}-{number}");
        }
        let mut worker = json!({
            "queue": queue,
            "image": worker_image(plan),
            "command": [format!("{WORKERS}/{queue}")],
            "tokenVariable": plan.worker_variable(),
        });
        if is_autoscaled {
            // The metric is selected by a label with the name of the queue.
            let is_label = queue.len() < 64 && queue.trim_matches(['-', '_']) == queue.as_str();
            worker["autoscaling"] = json!({"enabled": true, "desiredWorkers": is_label});
        }
        workers.insert(name, worker);
    }
    workers
}

fn worker_image(plan: &Plan) -> String {
    plan.worker_image.clone().unwrap_or_else(|| {
        let named = plan.image.split_once('@').map_or(plan.image.as_str(), |(named, _)| named);
        let (repository, tag) = split_image(named);
        format!("{repository}-workers:{tag}")
    })
}

/// The parts before and after the last colon, unless that belongs to the port of a registry.
fn split_image(image: &str) -> (&str, &str) {
    image.rsplit_once(':').filter(|(_, tag)| !tag.contains('/')).unwrap_or((image, "latest"))
}
