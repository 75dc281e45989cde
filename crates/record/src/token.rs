//! Tokens that are created through the API.

use ids::Timestamp;
use machine::{Token, TokenId, TokenRow, TokenUpdate};

use super::{
    common::{digest, to_digest},
    missing,
};
use proto::{
    envelope::Error,
    storage::{self, update_token::Update},
};

pub(super) fn encode_update(update: &TokenUpdate) -> storage::UpdateToken {
    let update = match update {
        TokenUpdate::Create { token, by } => {
            Update::Create(Box::new(storage::CreateToken { token: Some(encode(token)), by: by.clone() }))
        }
        TokenUpdate::Revoke(id) => Update::Revoke(id.0),
        TokenUpdate::Use(id) => Update::Used(id.0),
    };
    storage::UpdateToken { update: Some(update) }
}

pub(super) fn decode_update(of: storage::UpdateToken) -> Result<TokenUpdate, Error> {
    Ok(match of.update.ok_or_else(|| missing("an update of a token"))? {
        Update::Create(create) => {
            let storage::CreateToken { token, by } = *create;
            TokenUpdate::Create { token: Box::new(decode(token)?), by }
        }
        Update::Revoke(id) => TokenUpdate::Revoke(TokenId(id)),
        Update::Used(id) => TokenUpdate::Use(TokenId(id)),
    })
}

pub(super) fn encode_row(row: &TokenRow) -> storage::TokenRow {
    storage::TokenRow {
        token: Some(encode(&row.token)),
        created_by: row.created_by.clone(),
        created_at: row.created_at.0,
        revoked_at: row.revoked_at.map(|at| at.0),
        used_on: row.used_on.map(|at| at.0),
    }
}

pub(super) fn decode_row(row: storage::TokenRow) -> Result<TokenRow, Error> {
    Ok(TokenRow {
        token: decode(row.token)?,
        created_by: row.created_by,
        created_at: Timestamp(row.created_at),
        revoked_at: row.revoked_at.map(Timestamp),
        used_on: row.used_on.map(Timestamp),
    })
}

fn encode(token: &Token) -> storage::Token {
    let Token { digest: sha256, name, tenant, subject, roles, expires_at } = token.clone();
    storage::Token {
        sha256: digest(sha256),
        name,
        tenant,
        subject,
        roles,
        expires_at: expires_at.map(|at| at.0),
    }
}

fn decode(token: Option<storage::Token>) -> Result<Token, Error> {
    let storage::Token { sha256, name, tenant, subject, roles, expires_at } =
        token.ok_or_else(|| missing("a token"))?;
    Ok(Token {
        digest: to_digest(&sha256)?,
        name,
        tenant,
        subject,
        roles,
        expires_at: expires_at.map(Timestamp),
    })
}
