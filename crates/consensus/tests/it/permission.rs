//! An owner that may have been replaced, although its lease has not ended.

use std::time::Duration;

use consensus::{Copied, NodeOptions, Permission};
use futures_util::future::{FutureExt as _, join3};
use ids::{Epoch, ShardId, Timestamp};
use machine::{Command, Durability, MoveCause, Succession};
use tokio::{sync::watch, time::timeout};

use crate::node::{options, start_with};

#[tokio::test(flavor = "multi_thread")]
async fn an_uncertain_owner_goes_on_leading_but_holds_back_reads_and_effects() {
    let (directory, acts) = (tempfile::tempdir().unwrap(), watch::Sender::new(Permission::UNLIMITED));
    let options =
        NodeOptions { acts: acts.subscribe(), log_bytes_kept: Some(1 << 20), ..options(directory.path()) };
    let node = start_with(options).await;
    let group = node.groups()[&ShardId(0)].clone();
    group.protect(2);
    group.propose(Command::FireTimers).await.unwrap();
    let succession = Succession { location: String::new(), cause: MoveCause::Unknown };
    group.begin_epoch(node.identity().cluster, Epoch(0), &succession).await.unwrap();
    let standing = group.standing();
    group.record_copy(2, standing.lineage, Timestamp(u64::MAX));

    let until = node.clock().boot() + Duration::from_secs(3_600);
    let uncertain = Permission { until, certain_until: Duration::ZERO, ..Permission::UNLIMITED };
    let durable = |durability| group.until_durable(durability, standing.now);
    acts.send_replace(uncertain);
    assert!(node.read(&group).await.is_err());
    assert!(group.is_leader());
    {
        let mut waits = [Durability::Geo, Durability::Local].map(|of| Box::pin(durable(of)));
        assert!(waits.iter_mut().all(|wait| wait.now_or_never().is_none()));
        acts.send_replace(Permission::NONE);
        for wait in waits {
            assert_eq!(wait.await, Copied::Uncertain);
        }
    }

    acts.send_replace(Permission { certain_until: until, ..uncertain });
    let all = join3(node.read(&group), durable(Durability::Geo), durable(Durability::Local));
    let (read, geo, local) = timeout(Duration::from_secs(30), all).await.unwrap();
    assert_eq!((read.is_ok(), geo, local), (true, Copied::Confirmed, Copied::Confirmed));
    node.stop().await;
}
