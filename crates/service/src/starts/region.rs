//! Which sessions must start in the home region. A router that gets `wrong_region` starts them there.

use api::{ApiError, Result, error};
use consensus::Group;
use machine::{Definition, Key, Read as _};

use super::{Start, Starts, shard_choice::ShardChoice};

impl Starts {
    /// Refuses a start outside the home region whose session needs something that only the home region has.
    pub(super) async fn check_region(
        &self,
        tenant: &str,
        start: &Start,
        definition: &Definition,
        choice: ShardChoice,
    ) -> Result<()> {
        if definition.nodes.iter().any(|node| node.kind.needs_home_region()) {
            self.check_memory(self.shards.group(choice.id.shard())?, tenant, start).await?;
        }
        if choice.takes_declared_lock {
            let detail = "the workflow has a lock, which is in the home region";
            return Err(ApiError::new(error::WRONG_REGION, detail));
        }
        Ok(())
    }

    /// Refuses a session that would not find the tenant's memory here.
    ///
    /// Release 0.3 kept memory in every region, and sessions go on using what it has left in theirs.
    async fn check_memory(&self, group: &Group, tenant: &str, start: &Start) -> Result<()> {
        self.shards.read(group).await?;
        let [from, to] = [tenant.to_owned(), format!("{tenant}\0")]
            .map(|tenant| Key::NamespaceName(tenant, String::new()));
        let has_old_memory = |group: &Group| {
            let view = group.latest();
            view.shard().founded_at.0 == 0 && !view.scan(&from, &to, 1).is_empty()
        };
        if self.is_retry(tenant, start) || self.shards.node().groups().values().any(has_old_memory) {
            return Ok(());
        }
        Err(ApiError::new(
            error::WRONG_REGION,
            "the workflow uses agent memory, which is in the home region, or has children, which may use it",
        ))
    }
}
