//! Tokens that are created and revoked by commands.

use ids::{Digest, Timestamp};
use machine::{
    Command, Input, MemoryTables, Outcome, Refusal, TOKENS_PER_TENANT_MAX, TenantUpdate, Token, TokenId,
    TokenUpdate, apply, hash, read_token, read_tokens,
};

const DAY: u64 = 86_400_000_000;

fn token(tenant: &str, number: usize) -> Token {
    let mut digest = Digest::default();
    digest.0[..16].copy_from_slice(&hash(&[tenant, &number.to_string()]).to_be_bytes());
    Token {
        digest,
        name: "ci".into(),
        tenant: tenant.into(),
        subject: "ann".into(),
        roles: vec!["viewer".into()],
        expires_at: None,
    }
}

fn update(tables: &mut MemoryTables, now: u64, update: TokenUpdate) -> Outcome {
    apply(tables, &Input { now: Timestamp(now), command: Command::Token(update) }).outcome
}

fn create(tables: &mut MemoryTables, now: u64, token: Token) -> Outcome {
    update(tables, now, TokenUpdate::Create { token: Box::new(token), by: "static:ANN".into() })
}

#[test]
fn a_repeated_creation_neither_changes_nor_revives_a_token() {
    let (mut tables, first) = (MemoryTables::default(), token("a", 0));
    let id = TokenId::of(&first.digest);
    assert_eq!(id.to_string().parse(), Ok(id));
    assert!(first.digest.to_string().starts_with(&id.to_string()["tok_".len()..]));
    create(&mut tables, 1, first.clone());
    update(&mut tables, DAY + 5, TokenUpdate::Use(id));
    update(&mut tables, DAY + 6, TokenUpdate::Revoke(id));
    update(&mut tables, DAY + 7, TokenUpdate::Revoke(id));
    create(&mut tables, DAY + 8, Token { tenant: "b".into(), ..first.clone() });
    let row = read_token(&tables, id).unwrap();
    assert_eq!((&row.token, row.created_at), (&first, Timestamp(1)));
    assert_eq!((row.used_on, row.revoked_at), (Some(Timestamp(DAY)), Some(Timestamp(DAY + 6))));
    assert!(read_tokens(&tables, Some("b")).is_empty());
}

#[test]
fn only_ended_tokens_make_room_at_the_limit_of_a_tenant() {
    let mut tables = MemoryTables::default();
    for number in 0..TOKENS_PER_TENANT_MAX {
        let expires_at = (number == 7).then_some(Timestamp(10));
        assert_eq!(create(&mut tables, 1, Token { expires_at, ..token("a", number) }), Outcome::Done);
    }
    let further = token("a", TOKENS_PER_TENANT_MAX);
    assert!(matches!(create(&mut tables, 9, further.clone()), Outcome::Refused(Refusal::TooLarge { .. })));
    assert_eq!(create(&mut tables, 9, token("ab", 0)), Outcome::Done);

    let [expired, revoked] = [7, 8].map(|number| TokenId::of(&token("a", number).digest));
    update(&mut tables, 11, TokenUpdate::Revoke(revoked));
    assert_eq!(create(&mut tables, 12, further), Outcome::Done);
    assert_eq!([expired, revoked].map(|id| read_token(&tables, id).is_some()), [false, true]);
    assert_eq!(read_tokens(&tables, Some("a")).len(), TOKENS_PER_TENANT_MAX);
    assert_eq!(read_tokens(&tables, None).len(), TOKENS_PER_TENANT_MAX + 1);
}

#[test]
fn a_forgotten_tenant_loses_its_tokens_and_no_other_does() {
    let mut tables = MemoryTables::default();
    for (tenant, number) in [("a", 0), ("a", 1), ("ab", 0)] {
        create(&mut tables, 1, token(tenant, number));
    }
    let command = Command::Tenant { tenant: "a".into(), update: TenantUpdate::Forget };
    assert_eq!(apply(&mut tables, &Input { now: Timestamp(2), command }).outcome, Outcome::Done);
    let left: Vec<Token> = read_tokens(&tables, None).into_iter().map(|row| row.token).collect();
    assert_eq!(left, [token("ab", 0)]);
}
