//! Suggestions for unknown names.

/// Maximum number of edits between a name and the one that is suggested.
const DISTANCE_MAX: usize = 2;
/// Maximum length of a name that gets a suggestion, in bytes. A comparison takes the square of that.
const NAME_BYTES_MAX: usize = 256;

/// The message for an unknown name, with the nearest known name if one is similar.
///
/// ```
/// let message = workflow::unknown("field", "promt", ["prompt", "role"].into_iter());
/// assert_eq!(message, "unknown field `promt` (did you mean `prompt`?)");
/// ```
pub fn unknown<'a>(what: &str, name: &str, known: impl Iterator<Item = &'a str>) -> String {
    let len = name.chars().count();
    let may_be_near =
        |known: &&str| name.len() <= NAME_BYTES_MAX && known.chars().count().abs_diff(len) <= DISTANCE_MAX;
    let nearest = known.filter(may_be_near).map(|known| (strsim::levenshtein(name, known), known)).min();
    match nearest {
        Some((distance, known)) if distance <= DISTANCE_MAX => {
            format!("unknown {what} `{name}` (did you mean `{known}`?)")
        }
        _ => format!("unknown {what} `{name}`"),
    }
}
