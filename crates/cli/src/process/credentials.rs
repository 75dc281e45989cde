//! Keeps the credentials of a worker from its commands, whose output is stored and which may run a stranger's code.

use std::{
    env,
    ffi::{OsStr, OsString},
    path::Path,
};

const TOKEN: &str = "ORCHESTRA_TOKEN";
const CLIENT_CERT: &str = "ORCHESTRA_CLIENT_CERT";
const CLIENT_KEY: &str = "ORCHESTRA_CLIENT_KEY";
/// The variables in which this program expects a credential. Each may also have `_FILE` appended.
const VARIABLES: [&str; 5] =
    [TOKEN, CLIENT_CERT, CLIENT_KEY, "ORCHESTRA_PARTNER_TOKEN", "ORCHESTRA_WITNESS_TOKEN"];
/// Nodes accept no shorter token, and a placeholder such as `x` would be found in variables that commands need.
const SECRET_BYTES_MIN: usize = 16;
/// No larger file is searched for a credential.
const FILE_BYTES_MAX: u64 = 64 << 10;

/// Variables of a command that differ from those of this process. One without a value is removed.
pub(crate) type Environment = Vec<(OsString, Option<OsString>)>;

/// What a worker authenticates with.
pub(crate) struct Credentials<'a> {
    pub(crate) token: Option<&'a str>,
    pub(crate) token_file: Option<&'a Path>,
    pub(crate) client_cert: Option<&'a Path>,
    pub(crate) client_key: Option<&'a Path>,
}

impl Credentials<'_> {
    /// Gives them to a command, also if the worker has them from its arguments.
    pub(crate) fn passed(&self) -> Environment {
        let variables = [
            (TOKEN, self.token.map(OsString::from)),
            ("ORCHESTRA_TOKEN_FILE", self.token_file.map(OsString::from)),
            (CLIENT_CERT, self.client_cert.map(OsString::from)),
            (CLIENT_KEY, self.client_key.map(OsString::from)),
        ];
        variables.into_iter().map(|(name, value)| (name.into(), value)).collect()
    }

    /// Removes [`VARIABLES`], and every other variable that has the token or the key, or names a file with one.
    pub(crate) fn withheld(&self) -> Environment {
        let secrets = [
            self.token.map(str::to_owned),
            env::var(TOKEN).ok(),
            self.token_file.and_then(read_small),
            self.client_key.and_then(read_small),
        ];
        let secrets = secrets.iter().flatten().map(|secret| secret.trim());
        let secrets: Vec<&str> = secrets.filter(|secret| secret.len() >= SECRET_BYTES_MIN).collect();
        let has_secret = |text: &str| secrets.iter().any(|secret| text.contains(secret));
        let is_credential = |name: &OsStr, value: &OsStr| {
            VARIABLES.contains(&name.to_string_lossy().trim_end_matches("_FILE"))
                || has_secret(&value.to_string_lossy())
                || (!secrets.is_empty() && read_small(Path::new(value)).is_some_and(|text| has_secret(&text)))
        };
        env::vars_os()
            .filter(|(name, value)| is_credential(name, value))
            .map(|(name, _)| (name, None))
            .collect()
    }
}

/// The text of a small regular file. Reading a pipe, or a file of the kernel, whose size is 0, might never end.
fn read_small(path: &Path) -> Option<String> {
    path.metadata().ok().filter(|file| file.is_file() && (1..=FILE_BYTES_MAX).contains(&file.len()))?;
    std::fs::read_to_string(path).ok()
}
