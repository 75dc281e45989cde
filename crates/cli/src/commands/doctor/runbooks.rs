//! Holds the runbooks to the command line that they use.

use clap::Parser as _;
use telemetry::alerts::RUNBOOKS;

use crate::Cli;

#[test]
fn the_commands_in_every_runbook_parse() {
    for (page, text) in RUNBOOKS {
        let in_blocks: Vec<&str> = text.lines().filter_map(|line| line.strip_prefix("$ ")).collect();
        assert!(!in_blocks.is_empty(), "{page} has no commands");
        let in_prose = text.split('`').filter(|span| span.starts_with("orchestra "));
        for command in in_blocks.into_iter().chain(in_prose) {
            if let Err(error) = Cli::try_parse_from(command.split_whitespace()) {
                panic!("{page}: {command}\n{error}");
            }
        }
    }
}
