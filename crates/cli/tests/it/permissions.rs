//! A node enforces the table of operations.

use api::{
    Operation, Right,
    operations::{Placement, Surface},
};
use reqwest::StatusCode;

use crate::fixture::Fixture;

const CONFIG: &str =
    "[limits]\nper_address_per_minute = 100000\n[[tokens]]\ntenant = \"a\"\ntoken_env = \"TOKEN\"\n";
const TOKEN: &str = "secret-of-tenant-a";

#[tokio::test]
async fn every_route_has_the_permission_and_the_rate_limit_of_its_row() {
    let node = Fixture::with_env(CONFIG, &[("TOKEN".into(), TOKEN.into())]).await;
    for (operation, route) in
        Operation::routes().filter(|(_, route)| route.policy.region != Placement::Router)
    {
        let path = route.path.replace(['{', '*', '}'], "");
        let request = || node.request(route.method.clone(), &path);

        let stranger = request().bearer_auth("wrong").send().await.unwrap();
        let needs_token = operation.right().is_some();
        assert_eq!(stranger.status() == StatusCode::UNAUTHORIZED, needs_token, "{operation:?}");
        let is_limited = stranger.headers().contains_key("ratelimit");
        assert_eq!(is_limited, operation.surface() == Surface::Api, "{operation:?}");

        let status = request().bearer_auth(TOKEN).send().await.unwrap().status();
        let needs_more = operation.right().is_some_and(|right| match right {
            Right::TokensRead | Right::TokensWrite => true,
            _ => right.is_cluster_wide(),
        });
        assert_eq!(status == StatusCode::FORBIDDEN, needs_more, "{operation:?}: {status}");
        assert_ne!(status, StatusCode::UNAUTHORIZED, "{operation:?}");
    }
}

#[tokio::test]
async fn the_doctor_skips_what_a_tenant_may_not_see() {
    let node = Fixture::with_env(CONFIG, &[("TOKEN".into(), TOKEN.into())]).await;
    let mut doctor = tokio::process::Command::new(testkit::binary().unwrap());
    let output = doctor.args(["doctor", "--url", &node.node.url(), "--token", TOKEN]).output().await.unwrap();
    let printed = String::from_utf8_lossy(&output.stdout);
    let circuits = printed.lines().find(|line| line.contains("circuits of providers"));
    assert!(circuits.is_some_and(|line| line.starts_with("skipped")), "{printed}");
}
