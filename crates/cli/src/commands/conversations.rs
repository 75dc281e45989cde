//! `conversations`.

use std::process::ExitCode;

use api::conversations::{self, Conversation, ConversationsQuery, Exchange, ExchangesQuery, PAGE_MAX};
use clap::Subcommand;
use serde_json::json;

use super::{calls::show_each, pages::raw_entries};
use crate::{
    Remote,
    output::{Format, json, line, message, table, text},
};

const COLUMNS: [&str; 5] = ["conversation", "exchanges", "bytes", "updated", "expires"];

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// List the conversations.
    List {
        #[command(flatten)]
        remote: Remote,
    },
    /// Show the messages of a conversation with their answers, oldest first.
    Show {
        /// Name of the conversation.
        name: String,
        /// Number of the first exchange.
        #[arg(long, default_value_t = 1)]
        from: u64,
        /// Show long texts and files whole.
        #[arg(long)]
        full: bool,
        #[command(flatten)]
        remote: Remote,
    },
    /// Print a conversation with its state and its summary, as JSON.
    Get {
        /// Name of the conversation.
        name: String,
        #[command(flatten)]
        remote: Remote,
    },
    /// Delete a conversation. Its sessions remain.
    Delete {
        /// Name of the conversation.
        name: String,
        #[command(flatten)]
        remote: Remote,
    },
}

pub(crate) async fn run(command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::List { remote } => list(&remote).await?,
        Command::Show { name, from, full, remote } => show(&name, from, full, &remote).await?,
        Command::Get { name, remote } => {
            json(&remote.client()?.call(&conversations::GET).path(&name).send().await?.json);
        }
        Command::Delete { name, remote } => {
            remote.client()?.call(&conversations::DELETE).path(&name).send().await?;
            match remote.output {
                Format::Json => json(&json!({"deleted": name})),
                Format::Table | Format::Markdown => line(format!("deleted {}", text(&name))),
            }
        }
    }
    Ok(ExitCode::SUCCESS)
}

async fn list(remote: &Remote) -> anyhow::Result<()> {
    let client = remote.client()?;
    let (mut found, mut raw, mut cursor) = (Vec::new(), Vec::new(), None);
    loop {
        let query = ConversationsQuery { limit: PAGE_MAX, cursor };
        let page = client.call(&conversations::LIST).query(&query).send().await?;
        super::merged::warn_of_missing(&page.body.missing_regions, "conversations");
        found.extend(page.body.conversations);
        raw.extend(raw_entries(page.json, "conversations"));
        cursor = page.body.next_cursor;
        if cursor.is_none() {
            break;
        }
    }
    match remote.output {
        Format::Json => json(&json!({"conversations": raw})),
        Format::Table | Format::Markdown => table(&COLUMNS, found.iter().map(row)),
    }
    Ok(())
}

fn row(conversation: &Conversation) -> [String; COLUMNS.len()] {
    [
        text(&conversation.name),
        conversation.exchanges.to_string(),
        conversation.bytes.to_string(),
        text(&conversation.updated_at),
        text(&conversation.expires_at),
    ]
}

async fn show(name: &str, from: u64, full: bool, remote: &Remote) -> anyhow::Result<()> {
    let client = remote.client()?;
    let mut next = Some(from);
    while let Some(from) = next {
        let query = ExchangesQuery { from, limit: PAGE_MAX, full };
        let mut page = client.call(&conversations::EXCHANGES).path(name).query(&query).send().await?;
        for (json, exchange) in page.take_json_list("exchanges").iter().zip(&page.body.exchanges) {
            match remote.output {
                Format::Json => line(json),
                Format::Table | Format::Markdown => show_exchange(exchange, full),
            }
        }
        next = page.body.next;
    }
    Ok(())
}

fn show_exchange(exchange: &Exchange, full: bool) {
    line(format!("exchange {}  {}  {}", exchange.number, text(&exchange.at), text(&exchange.session)));
    show_each("file", &exchange.files, full);
    line(format!("  prompt: {}", message(&exchange.prompt)));
    for call in &exchange.tools {
        line(format!(
            "  tool: {}({}) -> {}",
            text(&call.name),
            message(&call.arguments),
            message(&call.result)
        ));
    }
    line(format!("  answer: {}", message(&exchange.answer)));
    line("");
}
