//! The results of tests as JUnit XML, which CI systems read.

use super::Verdict;

/// Begins every report.
pub(super) const HEADER: &str = "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<testsuites>\n";

/// The report, with a suite for each file.
pub(super) fn report(suites: &[(String, Vec<Verdict>)]) -> String {
    let mut xml = HEADER.to_owned();
    for (file, verdicts) in suites {
        let (file, tests) = (escape(file), verdicts.len());
        let failures = verdicts.iter().filter(|verdict| !verdict.problems.is_empty()).count();
        xml += &format!("  <testsuite name=\"{file}\" tests=\"{tests}\" failures=\"{failures}\">\n");
        for Verdict { name, problems, took } in verdicts {
            let (name, time) = (escape(name), took.as_secs_f64());
            xml += &format!("    <testcase classname=\"{file}\" name=\"{name}\" time=\"{time:.3}\">");
            if let Some(first) = problems.first() {
                xml += &format!(
                    "<failure message=\"{}\">{}</failure>",
                    escape(first),
                    escape(&problems.join("\n"))
                );
            }
            xml += "</testcase>\n";
        }
        xml += "  </testsuite>\n";
    }
    xml + "</testsuites>\n"
}

/// XML has no way to write most control characters.
fn escape(text: &str) -> String {
    let escape = |char: char| match char {
        '&' | '<' | '>' | '"' | '\n' | '\t' => format!("&#{};", u32::from(char)),
        '\0'..' ' | '\u{fffe}' | '\u{ffff}' => char.escape_unicode().to_string(),
        _ => char.to_string(),
    };
    text.chars().map(escape).collect()
}
