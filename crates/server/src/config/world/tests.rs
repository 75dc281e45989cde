use std::collections::BTreeSet;

use super::*;
use crate::config::Router;

/// Three regions of three hosts, with certificates and a token.
const DEPLOYED: &str = include_str!("../../../../../deploy/world.toml");
const FOURTH: &str = "[regions.sa]\nnumber = 4\nhosts = ['sa-1.example.com']\n";

fn world(more: &str) -> World {
    World::parse(&format!("{DEPLOYED}\n{more}")).unwrap()
}

fn machine(world: &World, host: &str) -> Machine {
    world.machine(host, Path::new("/data")).unwrap()
}

#[test]
fn nine_hosts_get_processes_that_agree() {
    let world = world("");
    assert_eq!((world.hosts().len(), world.topology.warnings()), (9, Vec::new()));
    let machines: Vec<Machine> = world.hosts().iter().map(|host| machine(&world, host)).collect();
    let nodes = || machines.iter().flat_map(|machine| machine.nodes.values());
    let witnesses = || machines.iter().flat_map(|machine| machine.witnesses.values());
    assert_eq!((nodes().count(), witnesses().count()), (27, 9));
    assert_eq!(nodes().filter(|config| config.node.wait).count(), 9, "one in each cluster");
    for config in nodes().chain(witnesses()) {
        let written = Config::parse(&toml::to_string(config).unwrap()).unwrap();
        written.check().unwrap();
        assert_eq!(&written, config);
        assert!(!config.node.found);
    }
    let address = |config: &Config, port: u16| format!("{}:{port}", config.node.advertise);
    for config in nodes() {
        let own = config.partner.as_ref().unwrap();
        let (mut peers, mut partners) = (Vec::new(), Vec::new());
        for other in nodes().filter(|other| other.node.region == config.node.region) {
            let partner = other.partner.as_ref().unwrap();
            assert_eq!((&partner.name, partner.clusters), (&own.name, 3));
            if partner.location == own.location {
                peers.push(address(other, other.node.peer.port()));
            } else {
                partners.push(format!("quic://{}", address(other, partner.listen.unwrap().port())));
            }
        }
        let mut urls = own.urls.clone();
        urls.sort();
        partners.sort();
        assert_eq!((&config.node.join, urls), (&peers, partners));
        let witness = witnesses().map(|other| format!("https://{}", address(other, other.node.grpc.port())));
        assert_eq!(own.witness.iter().cloned().collect::<BTreeSet<_>>(), witness.collect());
        assert!(own.witness[0].contains(own.location.as_deref().unwrap()), "the nearest first");
        assert_eq!(config.mesh.as_ref().unwrap().witness, own.witness);
    }
    let second = machine(&world, "us-2.example.com");
    let router: Router = toml::from_str(&toml::to_string(&second.router.unwrap()).unwrap()).unwrap();
    assert_eq!((second.name.as_str(), router.region.as_str()), ("us-2", "us"));
    assert_eq!((router.home.as_deref(), router.regions["ap"].urls.len()), (Some("eu"), 9));
    assert_eq!(router.regions["ap"].urls[0], "https://ap-1.example.com:7300");
    let detours = &router.regions["ap"].routers;
    assert_eq!((detours.len(), detours[3].as_str()), (6, "https://eu-1.example.com:7000"));
    assert_eq!(router.witness[0], "https://eu-1.example.com:7050");
}

#[test]
fn the_witness_shares_no_token_with_the_other_clusters() {
    let world = world("[backup]\nto = '/backups'\n[redis]\nurl_env = 'REDIS'");
    let first = machine(&world, "eu-1.example.com");
    let variables =
        |config: &Config| config.tokens.iter().map(|token| token.token_env.clone()).collect::<Vec<_>>();
    let witness = first.witnesses["witness"].clone();
    assert_eq!(variables(&witness), ["ORCHESTRA_WITNESS_TOKEN"]);
    assert!(witness.backup.is_none() && witness.redis.is_none());
    assert_eq!(variables(&first.nodes["sessions-eu"]), ["API_TOKEN", "ORCHESTRA_PARTNER_TOKEN"]);
    assert_eq!(world.session_secrets()[..3], ["API_TOKEN", "ORCHESTRA_PARTNER_TOKEN", "REDIS"]);
}

#[test]
fn the_nodes_of_a_host_have_their_own_audit_files_and_only_they_have_the_keys() {
    let world = world("[audit]\nkey_env = 'KEY'\nother_keys_env = ['FORMER']\nfile.directory = 'audit'");
    for (name, config) in machine(&world, "eu-1.example.com").nodes {
        assert_eq!(config.audit.unwrap().file.unwrap().directory, Path::new("audit").join(name));
    }
    let hidden = world.session_secrets();
    assert!(["KEY", "FORMER"].iter().all(|key| hidden.iter().any(|name| name == key)), "{hidden:?}");
}

#[test]
fn a_fourth_region_only_adds_its_addresses_to_the_existing_nodes() {
    let (before, after) = (world(""), world(FOURTH));
    assert_ne!(before.hash, after.hash);
    for host in before.hosts() {
        let (old, new) = (machine(&before, &host), machine(&after, &host));
        let pairs = old.nodes.iter().map(|(name, config)| (config, &new.nodes[name]));
        for (old, new) in pairs.chain(old.witnesses.values().zip(new.witnesses.values())) {
            let mut expected = old.clone();
            expected.node.world = Some(after.hash.clone());
            if let Some((expected, new)) = expected.mesh.as_mut().zip(new.mesh.as_ref()) {
                expected.regions.insert("sa".into(), new.regions["sa"].clone());
            }
            assert_eq!(&expected, new);
        }
    }
    let fourth = machine(&after, "sa-1.example.com");
    assert_eq!(fourth.nodes.keys().collect::<Vec<_>>(), ["sessions-sa"]);
}

#[test]
fn standbys_are_named_or_the_nearest() {
    let standbys = |more: &str| world(&format!("{FOURTH}{more}")).topology.standbys("sa").join(" ");
    assert_eq!(standbys(""), "ap us");
    assert_eq!(standbys("coordinates = [-23.5, -46.6]"), "us eu");
    assert_eq!(standbys("standbys = ['eu']"), "eu");
    let alone = machine(&world(&format!("{FOURTH}standbys = []\nunprotected = true")), "sa-1.example.com");
    assert!(alone.nodes["sessions-sa"].partner.is_none());
}

#[test]
fn a_tenant_gets_the_regions_that_keep_all_copies_within_its_list() {
    let world = world(&format!("{FOURTH}standbys = ['us']\n[tenants.default]\nregions = ['us', 'sa']"));
    assert_eq!(world.shared.tenants["default"].regions, [4]);
    assert_eq!(world.topology.warnings(), ["tenants.default cannot use us, which is copied to eu and ap"]);
}

#[test]
fn a_region_can_keep_its_backups_apart() {
    let kept = format!("{FOURTH}standbys = ['us']\n[tenants.default]\nregions = ['us', 'sa']\n");
    let kept = format!("{kept}[backup]\nto = 's3://all'\nevery_minutes = 5\n");
    let [warning] = &world(&kept).store_warnings()[..] else { panic!("expected one warning") };
    assert!(warning.contains("set regions.sa.backup.to"), "{warning}");

    let apart = world(&format!("{kept}[regions.sa.backup]\nto = 's3://sa'\nkeep = 7"));
    assert!(apart.store_warnings().is_empty());
    let (nodes, shared) = (machine(&apart, "us-1.example.com").nodes, apart.shared.backup.clone().unwrap());
    assert_eq!(nodes["sessions-us"].backup.as_ref(), Some(&shared));
    assert_eq!(nodes["sessions-sa"].backup, Some(Backup { to: "s3://sa".into(), keep: 7, ..shared }));
}

#[test]
fn only_the_meaning_of_the_file_is_hashed() {
    let respelt = format!("\u{feff}# A comment.\n{}", DEPLOYED.replace('"', "'")).replace('\n', "\r\n");
    assert_eq!(World::parse(&respelt).unwrap().hash, world("").hash);
    let hash = |settings: &str| world(&format!("[node]\n{settings}")).hash;
    assert_eq!(hash("shards = 2\ndrain_seconds = 1"), hash("drain_seconds = 1\nshards = 2"));
    assert_ne!(hash("shards = 2"), hash("shards = 3"));
}

#[test]
fn two_regions_on_one_machine_use_tcp_and_have_no_witness() {
    let text = "[world]\nname = 'w'\nport = 9000\n[log]\ndirectory = 'logs'\n\
                [regions.a]\nnumber = 1\nhosts = ['127.0.1.1']\n[regions.b]\nnumber = 2\nhosts = ['::1']";
    assert!(World::parse(text).unwrap_err().starts_with("regions.a: there is no witness, so its loss"));
    let text = &text.replace("number", "unprotected = true\nnumber");
    let world = World::parse(text).unwrap();
    assert!(world.warnings()[0].starts_with("there is no witness"));
    let config = &machine(&world, "127.0.1.1").nodes["sessions-b"];
    assert_eq!(config.node.http.to_string(), "127.0.1.1:9200");
    assert_eq!(config.partner.as_ref().unwrap().urls, ["http://[::1]:9201"]);
    assert_eq!(config.log.directory.as_deref(), Some(Path::new("logs/sessions-b")));
}

#[test]
fn mistakes_are_named() {
    let added = |more: &str| format!("{DEPLOYED}{more}");
    let fourth = |more: &str| added(&format!("{FOURTH}{more}"));
    let setting = |line: &str| DEPLOYED.replace("[world]\n", &format!("[world]\n{line}\n"));
    let line = format!("line {}", DEPLOYED.lines().count() + 2);
    for (text, expected) in [
        (added("[node]\nshrads = 2"), line.as_str()),
        (added("[witness]\nhost = []"), line.as_str()),
        (added("[node]\nregion = 2"), line.as_str()),
        (added("[partner]\nurls = []"), "partner.urls cannot be set for a whole world"),
        (added("[metrics]\nlisten = '0.0.0.0:9'"), "metrics.listen cannot be set"),
        (added("[node]\nheartbeat_ms = 1"), "node.heartbeat_ms must be 100 to 1000"),
        (added("[witness]\nhosts = []"), "witness.hosts: expected at least one host"),
        (added("[tenants.default]\nregions = ['eu']"), "set regions.eu.standbys"),
        (added("[tenants.default]\nregions = ['ue']"), "expected one of ap, eu, us, found \"ue\""),
        (added("[tenants.acme]\nregions = ['eu', 'us', 'ap']"), "tenants.acme: no entry of [[tokens]]"),
        (fourth("").replace("number = 4", "number = 3"), "regions.sa.number: ap has 3 too"),
        (fourth("").replace("number = 4", "number = 0"), "regions.sa.number: expected 1 to 584"),
        (fourth("").replace("sa-1", "eu-1"), "eu-1.example.com is a host of eu too"),
        (fourth("").replace("sa-1.example.com", "sa:7100"), "without a port"),
        (fourth("standbys = ['sa']"), "regions.sa.standbys: expected up to two regions other than sa"),
        (fourth("standbys = ['eu', 'eu']"), "eu is listed twice"),
        (fourth("coordinates = [100, 0]"), "regions.sa.coordinates: expected a latitude"),
        (fourth("standbys = []"), "regions.sa: it has no standby, so its loss would lose"),
        (fourth("unprotected = true"), "regions.sa.unprotected: the region has a standby and a witness"),
        (fourth("closed = true"), "world.keys: sa is closed"),
        (setting("port = 65535"), "world.port: expected 1 to"),
        (setting("witness_token_env = 'API_TOKEN'"), "the witness needs one of its own"),
        (setting("token_env = 'API_TOKEN'").replace("admin = true", ""), "needs admin = true"),
    ] {
        let error = World::parse(&text).unwrap_err();
        assert!(error.contains(expected), "{expected:?} is not in {error}");
    }
    let error = world("").machine("eu-4.example.com", Path::new("")).unwrap_err();
    assert!(error.starts_with("expected one of eu-1.example.com, "), "{error}");
}
