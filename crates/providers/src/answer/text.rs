//! Separates the answer from what a model writes on its way there.

use crate::{Part, Request};

/// The tags in which models write their reasoning, if their server does not report it in a field of its own.
const TAGS: [(&str, &str); 4] = [
    ("<think>", "</think>"),
    ("<thinking>", "</thinking>"),
    ("<thought>", "</thought>"),
    ("[THINK]", "[/THINK]"),
];

/// The text without the parts that the vendor marks as commentary.
pub(super) fn without_commentary(text: &str, parts: &[Part]) -> String {
    let has_phase =
        |name: &str, part: &Part| matches!(part, Part::Text { phase: Some(phase), .. } if phase == name);
    let is_final_marked = parts.iter().any(|part| has_phase("final_answer", part));
    let (mut answer, mut rest) = (String::new(), text);
    for part in parts {
        let Part::Text { bytes, .. } = part else { continue };
        let (own, after) = rest.split_at_checked(*bytes).unwrap_or((rest, ""));
        rest = after;
        if has_phase("final_answer", part) || !is_final_marked && !has_phase("commentary", part) {
            answer.push_str(own);
        }
    }
    answer + rest
}

/// The text after the reasoning that it begins with; `None` if there is none. A request that mentions a tag may ask
/// for it, so that tag is left alone.
pub(super) fn after_reasoning<'a>(text: &'a str, request: &Request) -> Option<&'a str> {
    TAGS.iter().find_map(|(open, close)| {
        let after = match text.trim_start().strip_prefix(open) {
            Some(inside) => inside.split_once(close).map_or("", |(_, after)| after),
            // Some chat templates write the opening tag themselves, so that the text has only the line that closes it.
            None => text.split_once(&format!("\n{close}\n")).filter(|(before, _)| !before.contains(open))?.1,
        };
        let is_mentioned = request.texts().any(|text| text.contains(open) || text.contains(close));
        let is_models_own = request.turns.iter().any(|turn| turn.text.contains(close))
            && !request.opening_texts().any(|text| text.contains(open));
        (!is_mentioned || is_models_own).then(|| after.trim_start())
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Turn;

    #[test]
    fn only_reasoning_before_the_answer_is_removed() {
        let request = Request::default();
        for (text, expected) in [
            ("\n<think>hm</think>\n\n42", Some("42")),
            ("hm\n</think>\n\n42", Some("42")),
            ("<think>it never ends", Some("")),
            ("Write <think>\nhm\n</think>\nfirst.", None),
            ("It ends with </think>.", None),
        ] {
            assert_eq!(after_reasoning(text, &request), expected, "{text}");
        }
        let text = "<think>hm</think>42";
        let asked = Request { prompt: "Reason in <think> tags.".into(), ..Request::default() };
        assert_eq!(after_reasoning(text, &asked), None);
        let later = Request { turns: vec![Turn { text: text.into(), ..Turn::default() }.into()], ..request };
        assert_eq!(after_reasoning(text, &later), Some("42"));
    }
}
