//! Checks the items of a part, and fits them into their limit. Their size never fails a task.

use machine::{PartItem, excerpt, limits};
use proto::api;

/// Maximum number of items of a part. Their names take at most half of the room.
const ITEMS_MAX: usize = 256;
/// What [`excerpt`] adds to a text, at most.
const NOTE_BYTES: usize = 48;

/// The items as they are stored. If they are too large, the longest texts are shortened.
pub(super) fn checked(items: Vec<api::PartItem>) -> Result<Vec<PartItem>, &'static str> {
    let mut items = items.into_iter().map(item).collect::<Result<Vec<_>, _>>()?;
    if items.len() > ITEMS_MAX {
        // Clients have the text of answers already, and would have to discard it.
        let answers = items.iter().filter(|item| item.kind == PartItem::ANSWER).count();
        let mut others = 0..ITEMS_MAX.saturating_sub(answers);
        items.retain(|item| item.kind == PartItem::ANSWER || others.next().is_some());
        items.truncate(ITEMS_MAX);
    }
    let fixed: usize = items.iter().map(|item| item.content_len() - item.text.len() + NOTE_BYTES).sum();
    let mut room = limits::PART_ITEMS_BYTES_MAX - fixed;
    let mut texts: Vec<&mut String> = items.iter_mut().map(|item| &mut item.text).collect();
    texts.sort_by_key(|text| text.len());
    for (left, text) in (1..=texts.len()).rev().zip(texts) {
        let share = text.len().min(room / left);
        if share < text.len() {
            *text = excerpt(text, share);
        }
        room -= share;
    }
    Ok(items)
}

fn item(item: api::PartItem) -> Result<PartItem, &'static str> {
    let api::PartItem { kind, agent, call, tool, tool_call, text, failed, hidden } = item;
    if ![PartItem::ANSWER, PartItem::TOOL_CALLED, PartItem::TOOL_RESULT].contains(&kind.as_str()) {
        return Err("must have the kind `answer`, `tool_called` or `tool_result`");
    }
    if kind == PartItem::ANSWER && call == 0 {
        return Err("is an answer, and needs a `call` above 0");
    }
    let [agent, tool, tool_call] = [agent, tool, tool_call].map(|mut name| {
        name.truncate(name.floor_char_boundary(limits::NAME_BYTES_MAX));
        name
    });
    Ok(PartItem { kind, agent, call, tool, tool_call, text, failed, hidden })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(kind: &str, text: String) -> api::PartItem {
        let name = "n".repeat(200);
        let (agent, tool, tool_call) = (name.clone(), name.clone(), name);
        api::PartItem {
            kind: kind.into(),
            agent,
            call: 1,
            tool,
            tool_call,
            text,
            failed: false,
            hidden: false,
        }
    }

    #[test]
    fn any_items_fit_and_keep_their_answer() {
        for (count, len) in [(0, 0), (1, 1 << 20), (40, 20_000), (1_000, 1_000)] {
            let mut items = vec![of("tool_result", "é".repeat(len)); count];
            items.push(of("answer", "It has shipped.".into()));
            let items = checked(items).unwrap();
            assert!(items.iter().map(PartItem::content_len).sum::<usize>() <= limits::PART_ITEMS_BYTES_MAX);
            assert_eq!(items.last().unwrap().text, "It has shipped.");
        }
        let longest = "x".repeat(1_000 << 10);
        assert!(checked(vec![of("answer", longest.clone())]).unwrap()[0].text == longest);
        assert!(checked(vec![of("remark", String::new())]).is_err());
        assert!(checked(vec![api::PartItem { call: 0, ..of("answer", String::new()) }]).is_err());
    }
}
