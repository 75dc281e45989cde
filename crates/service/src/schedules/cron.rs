//! Cron patterns: when a schedule is next due.
//!
//! This is the one place where a node runs a library on a tenant's text without a child process. The text has at most
//! 128 characters, and the search for the next time ends by itself.

mod spelling;

use croner::parser::{CronParser, FixedTimeRule, Seconds, Year};
use ids::Timestamp;
use jiff::tz::{TimeZone, db};
use machine::limits;

/// Name and values of each field, from left to right.
const FIELDS: [(&str, &str); 6] = [
    ("second", "0 to 59"),
    ("minute", "0 to 59"),
    ("hour", "0 to 23"),
    ("day of the month", "1 to 31, or L for the last one"),
    ("month", "1 to 12, or JAN to DEC"),
    ("day of the week", "0 to 7, or SUN to SAT"),
];

/// A cron pattern in a time zone.
///
/// Where a change of the clocks skips a time, the slot is right after the gap; where it repeats one, only the first
/// counts. That does not apply to patterns with `*` or `/` in the hour, minute or second: they are about intervals.
#[derive(Debug)]
pub(crate) struct Cron {
    pattern: croner::Cron,
    zone: TimeZone,
}

impl Cron {
    /// Parses a pattern of five fields, or of six that begin with the second, and the IANA name of a time zone.
    pub(crate) fn parse(pattern: &str, zone: &str) -> Result<Self, String> {
        if pattern.len().max(zone.len()) > limits::NAME_BYTES_MAX {
            return Err(format!("cron, time_zone: expected at most {} bytes", limits::NAME_BYTES_MAX));
        }
        let rewritten = spelling::rewrite(pattern).map_err(|error| format!("cron: {error}"))?;
        let parsed = parse(&rewritten).map_err(|error| format!("cron: {error}"))?;
        let zone = TimeZone::get(zone).map_err(|_| {
            let known: Vec<String> = db().available().map(|name| name.to_string()).collect();
            format!("time_zone: {}", workflow::unknown("time zone", zone, known.iter().map(String::as_str)))
        })?;
        Ok(Self { pattern: parsed, zone })
    }

    /// The first slot after a point in time; `None` if the pattern matches no time.
    pub(crate) fn next(&self, after: Timestamp) -> Option<Timestamp> {
        let after = jiff::Timestamp::from_microsecond(i64::try_from(after.0).ok()?).ok()?;
        let after = after.to_zoned_datetime(self.zone.clone());
        let next = self.pattern.find_next_occurrence(&after, false).ok()?;
        u64::try_from(next.timestamp().as_microsecond()).ok().map(Timestamp)
    }
}

fn parse(pattern: &str) -> Result<croner::Cron, croner::errors::CronError> {
    let parser = CronParser::builder().seconds(Seconds::Optional).year(Year::Disallowed);
    parser.fixed_time_rule(FixedTimeRule::NoWildcard).build().parse(pattern)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn time(text: &str) -> Timestamp {
        Timestamp::parse(&text.replace('Z', ".000000Z")).unwrap()
    }

    fn slots(pattern: &str, zone: &str, after: &str) -> Vec<String> {
        let cron = Cron::parse(pattern, zone).unwrap();
        let mut at = time(after);
        let next = || {
            at = cron.next(at).unwrap();
            at.to_string().replace(".000000", "")
        };
        std::iter::repeat_with(next).take(3).collect()
    }

    #[test]
    fn slots_are_in_the_time_zone_of_the_schedule() {
        let expected = ["2026-12-24T01:00:00Z", "2026-12-25T01:00:00Z", "2026-12-26T01:00:00Z"];
        assert_eq!(slots("0 2 * * *", "Europe/Berlin", "2026-12-23T12:00:00Z"), expected);
        let expected = ["2026-12-23T12:00:05Z", "2026-12-23T12:00:10Z", "2026-12-23T12:00:15Z"];
        assert_eq!(slots("*/5 * * * * *", "UTC", "2026-12-23T12:00:00Z"), expected);
    }

    /// In Berlin, the clocks of 2026 skip the hour from 02:00 on 29 March and repeat that on 25 October.
    #[test]
    fn a_change_of_the_clocks_neither_skips_nor_repeats_a_slot() {
        let expected = ["2026-03-28T01:30:00Z", "2026-03-29T01:00:00Z", "2026-03-30T00:30:00Z"];
        assert_eq!(slots("30 2 * * *", "Europe/Berlin", "2026-03-27T12:00:00Z"), expected);
        let expected = ["2026-10-24T00:30:00Z", "2026-10-25T00:30:00Z", "2026-10-26T01:30:00Z"];
        assert_eq!(slots("30 2 * * *", "Europe/Berlin", "2026-10-23T12:00:00Z"), expected);
        let expected = ["2026-03-29T01:00:00Z", "2026-03-29T12:00:00Z", "2026-03-30T00:00:00Z"];
        assert_eq!(slots("0 2,14 * * *", "Europe/Berlin", "2026-03-28T23:00:00Z"), expected);
        let expected = ["2026-10-25T00:00:00Z", "2026-10-25T13:00:00Z", "2026-10-26T01:00:00Z"];
        assert_eq!(slots("0 2,14 * * *", "Europe/Berlin", "2026-10-24T23:00:00Z"), expected);
        let expected = ["2026-10-25T00:30:00Z", "2026-10-25T01:30:00Z", "2026-10-25T02:30:00Z"];
        assert_eq!(slots("30 * * * *", "Europe/Berlin", "2026-10-25T00:00:00Z"), expected);
    }

    #[test]
    fn common_spellings_mean_what_they_mean_elsewhere() {
        let slots = |cron: croner::Cron| {
            let cron = Cron { pattern: cron, zone: TimeZone::get("Europe/Berlin").unwrap() };
            let first = cron.next(time("2026-10-24T00:00:00Z"));
            std::iter::successors(first, |slot| cron.next(*slot)).take(40).collect::<Vec<_>>()
        };
        for (pattern, same) in [
            ("0/15 * * * *", "*/15 * * * *"),
            ("/15 3 * * *", "*/15 3 * * *"),
            ("0 0/1 * * *", "0 * * * *"),
            ("5/20,7 3 * * *", "5,7,25,45 3 * * *"),
            ("10/25 0 3 * * ?", "10,35 0 3 * * *"),
            ("0 22-2 1 6 *", "0 22,23,0,1,2 1 6 *"),
            ("0 21-4/2 1 6 *", "0 21,23,1,3 1 6 *"),
            ("50-5/20 3 * * *", "50 3 * * *"),
            ("0 3 30-2 * *", "0 3 30,31,1,2 * *"),
            ("0 3 1 nov-Feb *", "0 3 1 11,12,1,2 *"),
            ("0 3 1 Feb/3 *", "0 3 1 2,5,8,11 *"),
            ("0 3 * * FRI-MON", "0 3 * * 5,6,0,1"),
            ("0 3 * * 6-0", "0 3 * * 6,0"),
            ("0 3 * * 7-2", "0 3 * * 0,1,2"),
            ("0 3 * * sat-tue/2", "0 3 * * 6,1"),
            ("0 3 * * MON/2", "0 3 * * 1,3,5"),
            ("0 3 1-7 * +Saturday-Monday", "0 3 1-7 * +6,0,1"),
            ("0 3 * January,sept Tues,Thursday#2", "0 3 * 1,9 2,4#2"),
            ("0 3 ? ? 7", "0 3 * * 0"),
            ("0 0 12 1/1 * ? *", "0 12 * * *"),
            ("0 0 12 ? * MON#2 *", "0 12 * * 1#2"),
            ("@Midnight", "0 0 * * *"),
            ("@annually", "0 0 1 1 *"),
        ] {
            let expected = slots(parse(same).unwrap());
            assert_eq!(slots(Cron::parse(pattern, "UTC").unwrap().pattern), expected, "{pattern}");
            assert_eq!(spelling::rewrite(same).unwrap(), same);
        }
    }

    #[test]
    fn spellings_that_could_mean_other_times_are_refused() {
        for (pattern, expected) in [
            ("0 12 * * ? *", "leave out the year"),
            ("0 0 12 ? * 2 *", "Sunday in Quartz"),
            ("0 0 12 * * ? 2030", "found 7"),
            ("CRON_TZ=UTC 0 3 * * *", "time_zone"),
            ("5/0 * * * *", "minute: expected a step of at least 1"),
            ("60/5 * * * *", "minute: expected 0 to 59"),
            ("0 24-2 * * *", "hour: expected 0 to 23"),
            ("0 3 * * 1,,2", "day of the week"),
        ] {
            let error = Cron::parse(pattern, "UTC").unwrap_err();
            assert!(error.contains(expected), "{pattern}: {error}");
        }
    }

    #[test]
    fn errors_name_the_field() {
        let error = |pattern: &str, zone: &str| Cron::parse(pattern, zone).unwrap_err();
        assert_eq!(error("0 25 * * *", "UTC"), "cron: hour: expected 0 to 23; found \"25\"");
        assert_eq!(
            error("0 0 * * * MOON", "UTC"),
            "cron: day of the week: expected 0 to 7, or SUN to SAT; found \"MOON\""
        );
        for few in ["", "* * * *", "* * * * * * *"] {
            let found = few.split_whitespace().count();
            let expected =
                format!("cron: expected five fields, or six that begin with the second; found {found}");
            assert_eq!(error(few, "UTC"), expected);
        }
        assert!(error("@reboot", "UTC").contains("@hourly"));
        assert_eq!(
            error("@daily", "Europe/Berlim"),
            "time_zone: unknown time zone `Europe/Berlim` (did you mean `Europe/Berlin`?)"
        );
        let never = Cron::parse("0 0 30 2 *", "UTC").unwrap();
        assert_eq!(never.next(time("2026-12-23T12:00:00Z")), None);
    }

    fn field(values: &'static [&'static str]) -> impl Strategy<Value = &'static str> {
        prop_oneof![Just("*"), prop::sample::select(values)]
    }

    proptest! {
        #[test]
        fn the_next_slot_is_later(
            time in (field(&["0", "*/15", "5,50", "10-20"]), field(&["2", "1-3", "2,14", "*/2"])),
            day in (field(&["1", "L", "25-31"]), field(&["3", "OCT", "1-12/3"]), field(&["SUN", "1-5", "SUN#2"])),
            // Around the changes of the clocks in 2026.
            hours in prop_oneof![0u64..48, 5_040u64..5_088],
            zone in prop::sample::select(&["Europe/Berlin", "America/New_York", "Australia/Lord_Howe"][..]),
        ) {
            let pattern = format!("{} {} {} {} {}", time.0, time.1, day.0, day.1, day.2);
            let cron = Cron::parse(&pattern, zone).unwrap();
            let mut at = self::time("2026-03-28T00:00:00Z").plus_millis(hours * 3_600_000);
            for _ in 0..5 {
                let next = cron.next(at);
                prop_assert!(next.is_none_or(|next| next > at), "{pattern} {at} {next:?}");
                at = next.unwrap_or_else(|| at.plus_millis(1));
            }
        }

        #[test]
        fn any_text_is_a_pattern_or_an_error(
            text in "([0-9*,/#LW+?@A-Z-]{1,4} ){4,6}",
            at in 0u64..8_000_000_000_000_000,
        ) {
            if let Ok(cron) = Cron::parse(&text, "America/New_York")
                && let Some(next) = cron.next(Timestamp(at))
            {
                prop_assert!(next > Timestamp(at));
            }
        }
    }
}
