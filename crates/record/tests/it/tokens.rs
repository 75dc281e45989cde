//! Values of the tokens that are created through the API.

use ids::{Digest, Timestamp};
use machine::{Command, Key, Row, Token, TokenId, TokenRow, TokenUpdate};

fn token() -> Token {
    Token {
        digest: Digest([21; 32]),
        name: "ci".into(),
        tenant: "t".into(),
        subject: "ann".into(),
        roles: vec!["viewer".into(), "worker:q".into()],
        expires_at: Some(Timestamp(2101)),
    }
}

pub(crate) fn commands() -> [Command; 3] {
    let create = TokenUpdate::Create { token: Box::new(token()), by: "static:A".into() };
    [create, TokenUpdate::Revoke(TokenId(2102)), TokenUpdate::Use(TokenId(2103))].map(Command::Token)
}

pub(crate) fn rows() -> [(Key, Row); 1] {
    let row = TokenRow {
        token: token(),
        created_by: "static:A".into(),
        created_at: Timestamp(2104),
        revoked_at: Some(Timestamp(2105)),
        used_on: Some(Timestamp(2106)),
    };
    [(Key::Token(TokenId(2107)), Row::Token(Box::new(row)))]
}
