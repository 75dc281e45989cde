//! Which page of `docs/runbooks/` belongs to a rule.

use super::{Condition, MEAN_SUFFIX, Rule, built_in};

/// Links the rules that name no runbook of their own to the pages below `base_url`.
///
/// A built-in rule has the page of its name, and so has one that replaces it. All burn rates share one page,
/// and all means of objectives another.
pub fn link_runbooks(rules: &mut [Rule], base_url: &str) {
    let built_in = built_in();
    for rule in rules.iter_mut().filter(|rule| rule.runbook_url.is_none()) {
        let page = if matches!(rule.condition, Condition::Burn { .. }) {
            "budget-burn".to_owned()
        } else if rule.name.ends_with(MEAN_SUFFIX) {
            "mean-above-target".to_owned()
        } else if built_in.iter().any(|known| known.name == rule.name) {
            rule.name.to_lowercase().replace(' ', "-")
        } else {
            continue;
        };
        rule.runbook_url = Some(format!("{}/{page}.md", base_url.trim_end_matches('/')));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::alert::parse;

    #[test]
    fn a_rule_keeps_its_own_runbook_or_inherits_that_of_its_name() {
        let link = |name: &str, more: &str| {
            let text =
                format!("[[alerts]]\nname = {name:?}\nwhen = 'workers < 1'\nseverity = 'warning'\n{more}");
            let mut rules = parse(&text).map_err(|error| error.to_string())?;
            link_runbooks(&mut rules, "https://wiki/pages/");
            Ok::<_, String>(rules.remove(0).runbook_url)
        };
        assert_eq!(link("Redis down", ""), Ok(Some("https://wiki/pages/redis-down.md".to_owned())));
        assert_eq!(link("Redis down", "runbook_url = 'http://own'"), Ok(Some("http://own".to_owned())));
        assert_eq!(link("mine", ""), Ok(None));
        assert!(link("mine", "runbook_url = 'wiki'").is_err_and(|error| error.contains("expected http://")));
    }
}
