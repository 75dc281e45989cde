//! Certificates for clients beside those of peers, revocation lists, and the minimum version of TLS.

use std::{
    io::{Read as _, Write as _},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use rcgen::{CertificateParams, date_time_ymd};
use rustix::process::{Pid, Signal, kill_process};
use testkit::{Authority, NodeProcess, NodeSpec, free_address, wait_until};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::timeout,
};
use tokio_rustls::{
    TlsConnector,
    client::TlsStream,
    rustls::{
        ClientConfig, ClientConnection, RootCertStore, StreamOwned, SupportedProtocolVersion,
        crypto::aws_lc_rs,
        pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _},
        version::{TLS12, TLS13},
    },
};

use crate::fixture::TIMEOUT;

const DAY: Duration = Duration::from_secs(86_400);

fn spec(directory: &Path, name: &str, join: Vec<String>, config: String) -> NodeSpec {
    NodeSpec {
        directory: directory.join(name),
        http: free_address().unwrap(),
        grpc: free_address().unwrap(),
        peer: free_address().unwrap(),
        command: Vec::new(),
        program: None,
        name: name.into(),
        join,
        config: config + "[node]\nshards = 1\n",
        env: Vec::new(),
    }
}

fn client(ca: &Authority) -> reqwest::Client {
    let ca = reqwest::Certificate::from_pem_bundle(&ca.pem()).unwrap();
    reqwest::Client::builder().tls_certs_only(ca).timeout(TIMEOUT).build().unwrap()
}

async fn start(spec: &NodeSpec, ca: &Authority) -> NodeProcess {
    let mut node = NodeProcess::spawn(spec).unwrap();
    node.until_ready(&client(ca), &format!("https://{}", spec.http)).await.unwrap();
    node
}

fn config(
    ca: &Authority,
    version: &'static SupportedProtocolVersion,
    identity: Option<&(PathBuf, PathBuf)>,
) -> Arc<ClientConfig> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(&ca.pem()).unwrap()).unwrap();
    let builder = ClientConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()));
    let builder = builder.with_protocol_versions(&[version]).unwrap().with_root_certificates(roots);
    Arc::new(match identity {
        Some((cert, key)) => {
            let chain = vec![CertificateDer::from_pem_file(cert).unwrap()];
            builder.with_client_auth_cert(chain, PrivateKeyDer::from_pem_file(key).unwrap()).unwrap()
        }
        None => builder.with_no_client_auth(),
    })
}

/// Connects to the HTTP port, and returns the connection if the node answers a request on it.
async fn connect(
    node: &NodeSpec,
    ca: &Authority,
    version: &'static SupportedProtocolVersion,
    identity: Option<&(PathBuf, PathBuf)>,
) -> Option<TlsStream<TcpStream>> {
    let socket = TcpStream::connect(node.http).await.unwrap();
    let connecting = TlsConnector::from(config(ca, version, identity)).connect(node.http.ip().into(), socket);
    let mut stream = connecting.await.ok()?;
    answers(&mut stream).await.then_some(stream)
}

async fn answers(stream: &mut TlsStream<TcpStream>) -> bool {
    let request = b"HEAD /health/live HTTP/1.1\r\nhost: 127.0.0.1\r\n\r\n";
    if stream.write_all(request).await.is_err() {
        return false;
    }
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        let Ok(byte) = stream.read_u8().await else { return false };
        head.push(byte);
    }
    head.starts_with(b"HTTP/1.1 200")
}

async fn until_closed(stream: &mut TlsStream<TcpStream>) {
    timeout(TIMEOUT, stream.read_u8()).await.expect("the node closes the connection").unwrap_err();
}

fn client_params(name: &str) -> CertificateParams {
    CertificateParams::new(vec![name.to_owned()]).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_see_their_own_certificate_and_may_need_tls_1_3() {
    let temp = tempfile::tempdir().unwrap();
    let [private, public] =
        ["private", "public"].map(|name| Authority::new(&temp.path().join(name)).unwrap());
    private.issue(0, DAY).unwrap();
    private.issue(1, DAY).unwrap();
    let (cert, key) = public.write("site", client_params("127.0.0.1")).unwrap();
    let clients = format!("[tls.clients]\ncert = {cert:?}\nkey = {key:?}\n");
    let first = spec(temp.path(), "node-0", vec![], private.config(0) + &clients);
    let _first = start(&first, &public).await;
    let strict = format!("{}min_version = '1.3'\n{clients}", private.config(1));
    // It gets ready only if the peers still use the private authority.
    let second = spec(temp.path(), "node-1", vec![first.peer.to_string()], strict);
    let _second = start(&second, &public).await;

    assert!(connect(&first, &private, &TLS13, None).await.is_none(), "the peers' certificate is not shown");
    assert!(connect(&first, &public, &TLS12, None).await.is_some());
    assert!(connect(&second, &public, &TLS12, None).await.is_none());
    assert!(connect(&second, &public, &TLS13, None).await.is_some());

    let response = client(&public).get(format!("https://{}/metrics", first.http)).send().await.unwrap();
    assert_eq!(response.headers()["strict-transport-security"], "max-age=31536000");
    let metrics = response.text().await.unwrap();
    assert!(metrics.contains("orchestra_certificate_expires_seconds{name=\"clients-node\"}"), "{metrics}");
}

#[tokio::test(flavor = "multi_thread")]
async fn client_certificates_count_until_they_expire_or_are_revoked() {
    let temp = tempfile::tempdir().unwrap();
    let [nodes, people] = ["nodes", "people"].map(|name| Authority::new(&temp.path().join(name)).unwrap());
    nodes.issue(0, DAY).unwrap();
    let (ca, crl) = (people.ca_path(), people.revoke(&[]).unwrap());
    let config = format!("{}[tls.clients]\nca = {ca:?}\ncrl = {crl:?}\n", nodes.config(0));
    let node = spec(temp.path(), "node-0", vec![], config);
    let _node = start(&node, &nodes).await;

    let (mut expired, mut early) = (client_params("expired"), client_params("early"));
    (expired.not_after, early.not_before) = (date_time_ymd(2001, 1, 1), date_time_ymd(2900, 1, 1));
    for refused in [
        people.write("expired", expired).unwrap(),
        people.write("early", early).unwrap(),
        nodes.issue_client("foreign", "foreign.example").unwrap(),
    ] {
        assert!(connect(&node, &nodes, &TLS13, Some(&refused)).await.is_none(), "{refused:?}");
    }

    let mut brief = client_params("brief");
    #[expect(clippy::disallowed_methods, reason = "certificates expire by the wall clock")]
    let until = std::time::SystemTime::now() + Duration::from_secs(5);
    brief.not_after = until.into();
    let brief = people.write("brief", brief).unwrap();
    let mut expiring = connect(&node, &nodes, &TLS13, Some(&brief)).await.unwrap();
    let [ann, bob] =
        ["ann", "bob"].map(|name| people.issue_client(name, &format!("spiffe://corp/{name}")).unwrap());
    let mut revoked = connect(&node, &nodes, &TLS13, Some(&ann)).await.unwrap();
    let mut kept = connect(&node, &nodes, &TLS13, Some(&bob)).await.unwrap();
    people.revoke(&["ann"]).unwrap();
    until_closed(&mut revoked).await;
    assert!(connect(&node, &nodes, &TLS13, Some(&ann)).await.is_none());
    until_closed(&mut expiring).await;
    assert!(answers(&mut kept).await, "the connections of others continue");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revoked_peer_neither_joins_nor_is_joined() {
    let temp = tempfile::tempdir().unwrap();
    let authority = Authority::new(&temp.path().join("certs")).unwrap();
    (0..3).for_each(|node| authority.issue(node, DAY).unwrap());
    let crl = authority.revoke(&["node-1"]).unwrap();
    let checking = |node: usize| format!("{}crl = {crl:?}\n", authority.config(node));
    let [valid, revoked] = [(0, checking(0)), (1, authority.config(1))]
        .map(|(node, config)| spec(temp.path(), &format!("node-{node}"), vec![], config));
    let _founders = tokio::join!(start(&valid, &authority), start(&revoked, &authority));

    let joining = |name: &str, seed: &NodeSpec, config: String| {
        spec(temp.path(), name, vec![seed.peer.to_string()], config)
    };
    let refused =
        [joining("to-valid", &valid, authority.config(1)), joining("to-revoked", &revoked, checking(2))];
    let _refused = refused.each_ref().map(|spec| NodeProcess::spawn(spec).unwrap());
    // The listener of the first pair refuses the handshake, and so does the client of the second.
    for (node, reason) in [(&valid, "Revoked"), (&revoked, "CertificateRevoked")] {
        let logged = wait_until("a refused handshake", TIMEOUT, async || {
            let log = std::fs::read_to_string(node.directory.join("log")).ok()?;
            log.lines()
                .any(|line| line.contains("TLS handshake failed") && line.contains(reason))
                .then_some(())
        });
        logged.await.unwrap();
    }
    let _admitted = start(&joining("admitted", &valid, checking(2)), &authority).await;
}

#[test]
fn revocation_lists_that_could_not_work_are_refused() {
    let temp = tempfile::tempdir().unwrap();
    let [ours, namesake] = ["ours", "namesake"].map(|name| Authority::new(&temp.path().join(name)).unwrap());
    let (cert, key) = ours.write("node", client_params("node.example")).unwrap();
    let load = |crl: PathBuf| {
        let files = tls::Files { cert: cert.clone(), key: key.clone(), ca: ours.ca_path() };
        let options = tls::Options { crl: Some(crl), ..tls::Options::default() };
        tls::Tls::load_with(files, options).map(|_| ()).map_err(|error| error.to_string())
    };
    assert_eq!(load(ours.revoke(&[]).unwrap()), Ok(()));
    for (crl, expected) in [
        (temp.path().join("absent.pem"), "absent.pem"),
        (ours.ca_path(), "found none of CN=test authority"),
        (namesake.revoke(&[]).unwrap(), "expected a list signed by each authority"),
    ] {
        let error = load(crl).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_stops_answers_a_proxy_whose_handshake_is_under_way() {
    let temp = tempfile::tempdir().unwrap();
    let ca = Authority::new(&temp.path().join("ca")).unwrap();
    ca.issue(0, DAY).unwrap();
    let spec =
        spec(temp.path(), "node-0", vec![], ca.config(0) + "[http]\ntrusted_proxies = ['127.0.0.1']\n");
    let node = start(&spec, &ca).await;

    // The client's part of the handshake is done, but its last message is not sent yet.
    let mut socket = std::net::TcpStream::connect(spec.http).unwrap();
    let mut tls = ClientConnection::new(config(&ca, &TLS13, None), spec.http.ip().into()).unwrap();
    tls.write_tls(&mut socket).unwrap();
    while tls.is_handshaking() {
        assert_ne!(tls.read_tls(&mut socket).unwrap(), 0, "the node has closed the connection");
        tls.process_new_packets().unwrap();
    }
    kill_process(Pid::from_raw(node.pid().cast_signed()).unwrap(), Signal::TERM).unwrap();
    wait_until("the port to close", TIMEOUT, async || TcpStream::connect(spec.http).await.err())
        .await
        .unwrap();

    let (mut stream, mut response) = (StreamOwned::new(tls, socket), [0; 12]);
    stream.write_all(b"GET /health HTTP/1.1\r\nhost: 127.0.0.1\r\n\r\n").unwrap();
    stream.read_exact(&mut response).unwrap();
    assert_eq!(&response, b"HTTP/1.1 200");
}
