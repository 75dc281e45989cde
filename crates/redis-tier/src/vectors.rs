//! Sets of vectors that Redis searches, since release 8:
//! <https://redis.io/docs/latest/develop/data-types/vector-sets/>.
//!
//! Several nodes may extend a set at the same time, and Redis may lose it at any moment. So a set contains its own
//! [`Position`], and a node that does not find the one it expects leaves the set to others.

use std::{collections::HashSet, time::Duration};

use redis::Pipeline;

use crate::{Info, Redis};

/// Deadline for a search. Its callers have waited longer for the vector of their text.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(1);
/// Deadline for an extension. Nobody waits for it.
const EXTEND_TIMEOUT: Duration = Duration::from_secs(10);
/// How long Redis keeps a set after its last use, in seconds. Sets that nobody needs any more disappear by themselves.
const KEPT_SECONDS: u32 = 24 * 60 * 60;
/// The element whose attribute is the position. The others are numbers.
const POSITION: &str = "position";
/// Number of elements that a search looks at, at least. With more, it finds more of the nearest and takes longer.
const EFFORT_MIN: usize = 200;
/// Number of vectors added per round trip. Other clients of Redis wait meanwhile.
const ADDED_AT_ONCE: usize = 4;
/// Replaces the position of a set if it is still the expected one.
const ADVANCE: &str = "if redis.call('VGETATTR', KEYS[1], ARGV[1]) ~= ARGV[2] then return 0 end \
                       return redis.call('VSETATTR', KEYS[1], ARGV[1], ARGV[3])";

/// Up to where a set is complete. The default is that of a set that does not exist.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Position {
    /// Tells the set from others that had its name before.
    pub set: String,
    /// It has all vectors up to this number.
    pub until: u64,
}

impl Position {
    fn attribute(&self) -> String {
        format!("{}:{}", self.set, self.until)
    }

    fn parse(attribute: Option<&str>) -> Option<Self> {
        let (set, until) = attribute?.split_once(':')?;
        Some(Self { set: set.to_owned(), until: until.parse().ok()? })
    }
}

/// What a search has found.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Nearest {
    /// The numbers of the nearest vectors.
    pub numbers: HashSet<u64>,
    /// Up to where the set was complete.
    pub position: Position,
}

impl Redis {
    /// Whether there is a connection to a Redis without vector sets, or whose user may not read or write them.
    #[must_use]
    pub fn lacks_vectors(&self) -> bool {
        self.why_no_vectors().is_some()
    }

    /// Why vector sets cannot be used, if [`Redis::lacks_vectors`].
    #[must_use]
    pub fn why_no_vectors(&self) -> Option<String> {
        let (reads, writes) = (self.reads.connection()?, self.write_link.connection());
        if let Some(refusal) = reads.vectors_denied().or_else(|| writes.as_ref()?.vectors_denied()) {
            return Some(format!("Redis does not allow vector sets: {refusal}"));
        }
        let Info { version, has_vectors, .. } = reads.info();
        // The version is empty until the server has responded to `INFO`.
        (!version.is_empty() && !has_vectors)
            .then(|| format!("the server has version {version} and no vector sets, which came with Redis 8"))
    }

    /// Up to where a set is complete. `None` if Redis does not respond in time.
    pub async fn vectors_position(&self, set: &str) -> Option<Position> {
        let mut commands = redis::pipe();
        commands.cmd("VGETATTR").arg(set).arg(POSITION);
        let (attribute,): (Option<String>,) =
            self.reads.connection()?.run_on_vectors(&commands, SEARCH_TIMEOUT).await?;
        Some(Position::parse(attribute.as_deref()).unwrap_or_default())
    }

    /// Finds about the `count` nearest vectors of a set. `None` if Redis does not respond in time.
    pub async fn nearest(&self, set: &str, vector: &[f32], count: usize) -> Option<Nearest> {
        let mut commands = redis::pipe();
        // Before the search, during which other nodes may extend the set.
        commands.cmd("VGETATTR").arg(set).arg(POSITION);
        // One more, as the position may be among them.
        commands.cmd("VSIM").arg(set).arg("FP32").arg(bytes(vector)).arg("COUNT").arg(count + 1);
        commands.arg("EF").arg(EFFORT_MIN.max(count * 2));
        // Redis may evict the set before any command, and then finds nothing without an error.
        commands.cmd("VGETATTR").arg(set).arg(POSITION);
        commands.cmd("EXPIRE").arg(set).arg(KEPT_SECONDS).ignore();
        let (before, found, after): (Option<String>, Vec<String>, Option<String>) =
            self.reads.connection()?.run_on_vectors(&commands, SEARCH_TIMEOUT).await?;
        let [before, after] =
            [before, after].map(|attribute| Position::parse(attribute.as_deref()).unwrap_or_default());
        if before.set != after.set {
            return Some(Nearest::default());
        }
        let numbers = found.iter().filter_map(|number| number.parse().ok()).collect();
        Some(Nearest { numbers, position: before })
    }

    /// Returns the position of a set. Creates the set if it does not exist, and creates it anew if it has more than
    /// `len_max` vectors, most of which must be out of date then. `vector` is any vector for it.
    pub async fn begin_vectors(&self, set: &str, vector: &[f32], len_max: usize) -> Option<Position> {
        let connection = self.write_link.connection()?;
        let mut commands = redis::pipe();
        commands.cmd("VGETATTR").arg(set).arg(POSITION).cmd("VCARD").arg(set);
        let (attribute, len): (Option<String>, usize) =
            connection.run_on_vectors(&commands, EXTEND_TIMEOUT).await?;
        if let Some(position) = Position::parse(attribute.as_deref()).filter(|_| len <= len_max) {
            return Some(position);
        }
        let position = Position { set: format!("{:016x}", rand::random::<u64>()), until: 0 };
        let mut commands = redis::pipe();
        commands.cmd("UNLINK").arg(set).ignore();
        add(&mut commands, set, POSITION, vector);
        commands.arg("SETATTR").arg(position.attribute()).ignore();
        commands.cmd("EXPIRE").arg(set).arg(KEPT_SECONDS).ignore();
        connection.run_on_vectors::<()>(&commands, EXTEND_TIMEOUT).await?;
        Some(position)
    }

    /// Adds vectors to a set and removes others. Returns the new position, which is that of the last new vector.
    /// Returns `None` if Redis refuses, does not respond or has lost the set, or if another node has extended it.
    pub async fn extend_vectors(
        &self,
        set: &str,
        from: &Position,
        vectors: &[(u64, Vec<f32>)],
        removed: &[u64],
    ) -> Option<Position> {
        let connection = self.write_link.connection()?;
        for few in vectors.chunks(ADDED_AT_ONCE) {
            let mut commands = redis::pipe();
            for (number, vector) in few {
                add(&mut commands, set, &number.to_string(), vector);
                commands.ignore();
            }
            // If the set was lost, these vectors create one that nobody may finish.
            commands.cmd("EXPIRE").arg(set).arg(KEPT_SECONDS).ignore();
            connection.run_on_vectors::<()>(&commands, EXTEND_TIMEOUT).await?;
        }
        let mut commands = redis::pipe();
        for number in removed {
            commands.cmd("VREM").arg(set).arg(number.to_string()).ignore();
        }
        commands.cmd("EXPIRE").arg(set).arg(KEPT_SECONDS).ignore();
        connection.run_on_vectors::<()>(&commands, EXTEND_TIMEOUT).await?;
        // On its own, as a full Redis refuses the vectors but not this.
        let next =
            Position { until: vectors.last().map_or(from.until, |(number, _)| *number), ..from.clone() };
        let mut advance = redis::pipe();
        advance.cmd("EVAL").arg(ADVANCE).arg(1).arg(set).arg(POSITION);
        advance.arg(from.attribute()).arg(next.attribute());
        let (has_advanced,): (bool,) = connection.run_on_vectors(&advance, EXTEND_TIMEOUT).await?;
        has_advanced.then_some(next)
    }
}

/// The vectors that Redis has of a set, as it was at one position.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Stored {
    /// Each of the vectors that were asked for; `None` if the set lacks it. Redis stores approximate ones.
    pub vectors: Vec<Option<Vec<f32>>>,
    /// Number of vectors in the set, without the position.
    pub len: u64,
}

impl Redis {
    /// Reads up to where a set is complete, in order to verify it.
    ///
    /// # Errors
    ///
    /// Redis refuses, or does not respond in time.
    pub async fn read_position(&self, set: &str) -> Result<Position, String> {
        let mut commands = redis::pipe();
        commands.cmd("VGETATTR").arg(set).arg(POSITION);
        let (attribute,): (Option<String>,) = self.reads.run_for_operator(&commands, EXTEND_TIMEOUT).await?;
        Ok(Position::parse(attribute.as_deref()).unwrap_or_default())
    }

    /// Reads vectors of a set by their numbers.
    ///
    /// # Errors
    ///
    /// Redis refuses, or does not respond in time.
    pub async fn read_vectors(&self, set: &str, numbers: &[u64]) -> Result<Stored, String> {
        let mut commands = redis::pipe();
        commands.cmd("VCARD").arg(set);
        for number in numbers {
            commands.cmd("VEMB").arg(set).arg(number.to_string());
        }
        let read: Vec<redis::Value> = self.reads.run_for_operator(&commands, EXTEND_TIMEOUT).await?;
        let parse = || {
            let (len, vectors) = read.split_first()?;
            let len: u64 = redis::from_redis_value(len.clone()).ok()?;
            let vectors = vectors.iter().map(|vector| redis::from_redis_value(vector.clone()).ok());
            Some(Stored { vectors: vectors.collect::<Option<_>>()?, len: len.saturating_sub(1) })
        };
        parse().ok_or_else(|| "Redis has responded with something other than vectors".to_owned())
    }

    /// Removes a set.
    ///
    /// # Errors
    ///
    /// Redis refuses, or does not respond in time.
    pub async fn drop_vectors(&self, set: &str) -> Result<(), String> {
        let mut commands = redis::pipe();
        commands.cmd("UNLINK").arg(set).ignore();
        self.write_link.run_for_operator(&commands, EXTEND_TIMEOUT).await
    }
}

/// Adds a vector, on Redis's main thread: Redis 8.8.0 has crashed while it added one in the background.
///
/// Redis refuses a `VADD` whose options differ from those of the set, and takes an omitted option for its default. So
/// an option such as `NOQUANT` or `M` cannot be added here while sets without it exist.
fn add(commands: &mut Pipeline, set: &str, name: &str, vector: &[f32]) {
    commands.cmd("VADD").arg(set).arg("FP32").arg(bytes(vector)).arg(name);
}

fn bytes(vector: &[f32]) -> Vec<u8> {
    vector.iter().flat_map(|number| number.to_le_bytes()).collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn vectors_are_added_without_options() {
        let mut commands = redis::pipe();
        super::add(&mut commands, "set", "name", &[1.0]);
        assert!(commands.get_packed_pipeline().ends_with(b"name\r\n"));
    }
}
