//! `limits.size`: how much a session may store.

use machine::limits::VALUE_BYTES_MAX;

use super::Compiler;
use crate::tree::Text;

const UNITS: [(&str, u64); 4] = [("KiB", 1 << 10), ("MiB", 1 << 20), ("GiB", 1 << 30), ("TiB", 1 << 40)];

impl Compiler<'_> {
    /// The limit in bytes.
    pub(super) fn session_size(&mut self, text: &Text) -> u64 {
        self.requires_level(4);
        // The machine relies on every input without chunks to fit.
        size_bytes(&text.value).filter(|bytes| *bytes >= VALUE_BYTES_MAX as u64).unwrap_or_else(|| {
            let message =
                format!("expected a size of at least 256KiB, such as 100MiB or 4GiB; found {:?}", text.value);
            self.diagnostics.add(text.at, message);
            0
        })
    }
}

fn size_bytes(text: &str) -> Option<u64> {
    let (number, unit) = UNITS.iter().find_map(|(name, unit)| Some((text.strip_suffix(name)?, *unit)))?;
    number.trim_end().parse::<u64>().ok()?.checked_mul(unit)
}

#[cfg(test)]
mod tests {
    fn compile(limits: &str) -> Result<(u64, u32), String> {
        let source = format!("name: w\nlimits: {{{limits}}}\nsteps: [{{id: a, value: '1'}}]\n");
        let definition = crate::compile("w", &source).map_err(|errors| errors.to_string())?;
        Ok((definition.limits.bytes, definition.level_min))
    }

    #[test]
    fn a_size_needs_the_level_of_large_values() {
        assert_eq!(compile("steps: 3"), Ok((0, 0)));
        assert_eq!(compile("size: 4GiB"), Ok((4 << 30, 4)));
        assert_eq!(compile("size: 256 KiB"), Ok((256 << 10, 4)));
    }

    #[test]
    fn a_wrong_size_is_refused_with_an_example() {
        for size in ["255KiB", "4GB", "1.5GiB", "-1GiB", "GiB", "99999999999TiB"] {
            let error = compile(&format!("size: {size}")).unwrap_err();
            assert!(error.contains("such as 100MiB or 4GiB"), "{size}: {error}");
        }
    }
}
