//! The saved results of a task, and the names under which calls find them.
//!
//! `crates/sdk/REPLAY.md` has the rules, which all SDKs share.

use std::collections::VecDeque;

use hashbrown::{HashMap, HashSet};
use proto::api::{SavedResult, saved_result::Result as Saved};

use super::{Failure, waits::is_objection};

/// Results before the one with this name have the names of release 0.3.
const FORMAT: &str = "#format";
const NAME_BYTES_MAX: usize = 128;
const SCOPE_BYTES_MAX: usize = 48;
/// `#~` and a hash.
const HASH_BYTES: usize = 18;

/// Names calls, and finds their saved results. A result is known by its position.
#[derive(Debug, Default)]
pub(super) struct Journal {
    /// `None` once a result has been claimed.
    results: Vec<Option<Saved>>,
    /// The data of failures as JSON, by position.
    pub(super) failure_data: HashMap<usize, String>,
    /// Positions of the results of models and tools.
    pub(super) paid: HashSet<usize>,
    /// Positions of the signals.
    pub(super) signals: HashSet<usize>,
    /// Position of the first result that does not have a name of release 0.3.
    divider: usize,
    positions: HashMap<String, usize>,
    /// Positions of the results of each scope, by the prefix of their names.
    scopes: HashMap<String, VecDeque<usize>>,
    /// The last number given for each prefix and name.
    numbers: HashMap<(String, String), u32>,
    /// Results with the names of release 0.3 that no call has been given.
    old: HashMap<String, usize>,
    old_numbers: HashMap<String, u32>,
    /// For each name without its number, the last position before the divider.
    old_last: HashMap<String, usize>,
    /// The last position before the divider that a part has received.
    old_received: usize,
    has_format: bool,
    needs_format: bool,
}

impl Journal {
    pub(super) fn new(saved: Vec<SavedResult>) -> Self {
        let divider = saved.iter().position(|result| result.name == FORMAT).unwrap_or(saved.len());
        let mut journal = Self { divider, has_format: divider < saved.len(), ..Self::default() };
        for (position, SavedResult { name, result, failure_json, part }) in saved.into_iter().enumerate() {
            match part.as_ref().map(|part| part.kind.as_str()) {
                Some("model" | "tool") => journal.paid.extend([position]),
                Some("signal") => journal.signals.extend([position]),
                _ => {}
            }
            journal.results.push(result);
            if !failure_json.is_empty() {
                journal.failure_data.insert(position, failure_json);
            }
            let prefix = if position < divider {
                journal.old.insert(name.clone(), position);
                journal.old_last.insert(without_number(&name).to_owned(), position);
                ""
            } else {
                name.replace("##", "__").rfind("#/").map_or("", |end| &name[..end + 2])
            };
            if position != divider {
                journal.scopes.entry_ref(prefix).or_default().push_back(position);
                journal.positions.insert(name, position);
            }
        }
        journal
    }

    /// What the names in a part begin with, and the positions of their results. `None` is the handler.
    pub(super) fn scope(&mut self, part: Option<&str>) -> (String, VecDeque<usize>) {
        let prefix = part.map(|stored| fit(stored, SCOPE_BYTES_MAX) + "#/").unwrap_or_default();
        let positions = self.scopes.remove(&prefix).unwrap_or_default();
        (prefix, positions)
    }

    /// The stored name of the next call of a name, and the position of its result if there is one.
    pub(super) fn name(
        &mut self,
        prefix: &str,
        name: &str,
        is_part: bool,
    ) -> Result<(String, Option<usize>), Failure> {
        let uses = self.old_numbers.entry_ref(name).or_default();
        *uses += 1;
        // An earlier result may be from inside a part that is finished, and so has not asked for it again.
        let is_earlier =
            |uses| self.old.get(&numbered(name, uses)).is_some_and(|old| *old < self.old_received);
        while !prefix.is_empty() && is_earlier(*uses) {
            *uses += 1;
        }
        let (old_name, is_repeated) = (numbered(name, *uses), *uses > 1);
        if let Some(position) = self.old.remove(&old_name) {
            let recurs = self.old_last.get(name).is_some_and(|last| *last >= self.old_received);
            if is_part && position < self.old_received && recurs {
                let reason = "release 0.3 saved results of that name both inside and outside of a part";
                return Err(ambiguous(name, reason));
            }
            return Ok((old_name, Some(position)));
        }
        let room = NAME_BYTES_MAX - if prefix.is_empty() { 0 } else { SCOPE_BYTES_MAX + 2 };
        let number = self.numbers.entry((prefix.to_owned(), name.to_owned())).or_default();
        loop {
            *number += 1;
            let stored = prefix.to_owned() + &fit(&numbered(&name.replace('#', "##"), *number), room);
            match self.positions.get(&stored) {
                Some(position) if *position < self.divider => {}
                Some(position) => return Ok((stored, Some(*position))),
                None => {
                    let is_interleaved = is_part && is_repeated && self.old_numbers.len() > 1;
                    self.needs_format |= stored != old_name || is_interleaved;
                    return Ok((stored, None));
                }
            }
        }
    }

    pub(super) fn claim(&mut self, position: usize) -> Option<Saved> {
        self.results[position].take()
    }

    pub(super) fn is_claimed(&self, position: usize) -> bool {
        self.results[position].is_none()
    }

    /// The name of the result at this position, if that is a rejection or an edit which no call has claimed.
    pub(super) fn objection(&self, position: usize) -> Option<&str> {
        self.results[position].as_ref().filter(|saved| is_objection(saved))?;
        self.name_at(position)
    }

    pub(super) fn name_at(&self, position: usize) -> Option<&str> {
        self.positions.iter().find(|(_, found)| **found == position).map(|(name, _)| name.as_str())
    }

    /// Whether the handler has saved a result for the first call of a name.
    pub(super) fn has(&self, name: &str) -> bool {
        self.positions.contains_key(&fit(&name.replace('#', "##"), NAME_BYTES_MAX))
    }

    /// Notes that a part has received the result at this position.
    pub(super) fn note_delivery(&mut self, position: usize) {
        if position < self.divider {
            self.old_received = self.old_received.max(position);
        }
    }

    /// The result that divides the journal, if it has to be saved before anything else is.
    pub(super) fn take_format(&mut self) -> Option<SavedResult> {
        (self.needs_format && !self.has_format).then(|| {
            self.has_format = true;
            SavedResult {
                name: FORMAT.into(),
                result: Some(Saved::OutputJson("2".into())),
                ..SavedResult::default()
            }
        })
    }
}

pub(super) fn ambiguous(name: &str, reason: &str) -> Failure {
    let message = format!(
        "cannot tell which saved result belongs to this call of {name:?}: {reason}. \
         Give each call a name of its own, such as \"{name}-17\" for item 17"
    );
    Failure::permanent("ambiguous_part", message)
}

pub(super) fn ignored(part: &str, question: &str) -> Failure {
    let message = format!(
        "the part {part:?} would begin before the handler has asked {question:?}, which a person has rejected or \
         edited. Retry the session with code that asks first"
    );
    // A worker with the earlier code may get the next attempt.
    Failure { permanent: false, ..Failure::permanent("decision_ignored", message) }
}

pub(super) fn changed(part: &str, result: &str) -> Failure {
    let message = format!(
        "the part {part:?} would run before the handler has asked for the saved result {result:?}, so it may \
         repeat a call. Undo the change to the code, such as a renamed part, and retry the session. To deploy such \
         a change, give the old and the new workers a version"
    );
    // A worker with the earlier code may get the next attempt.
    Failure { permanent: false, ..Failure::permanent("code_changed", message) }
}

fn numbered(name: &str, number: u32) -> String {
    if number == 1 { name.to_owned() } else { format!("{name}#{number}") }
}

fn without_number(name: &str) -> &str {
    name.rsplit_once('#').filter(|(_, number)| number.parse::<u32>().is_ok()).map_or(name, |(name, _)| name)
}

/// A text of at most `limit` bytes that stands for this one.
fn fit(text: &str, limit: usize) -> String {
    if text.len() <= limit {
        return text.to_owned();
    }
    // FNV-1a, which every SDK can compute without a library.
    let mix = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
    let hash = text.bytes().fold(0xcbf2_9ce4_8422_2325, mix);
    let plain = text.replace('#', "");
    format!("{}#~{hash:016x}", &plain[..plain.floor_char_boundary(limit - HASH_BYTES)])
}
