//! Places the windows of the log, and commits them.

use std::collections::BTreeSet;

use futures::future::{OptionFuture, join};
use torus_blockstore::{BlockIndex, BlockKind, BlockRef, Complaint, PeerId, Placement};
use torus_metadata_core::{Command, Head, LogPosition, Queries, Refusal, RingVersion, Window};

use super::Cluster;
use crate::Error;
use crate::log::{BlockContent, Identity, WindowBlocks, Witness};
use crate::reach::Reach;
use crate::retry::RETRY_DELAY;

/// A window to be committed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct WindowPlan {
    pub(crate) first: BlockIndex,
    /// If the log moves: where it ends before this window.
    pub(crate) after: Option<(BlockIndex, u32)>,
    /// Failed peers, which are excluded even if the pool considers them healthy.
    pub(crate) avoid: BTreeSet<PeerId>,
}

impl Cluster {
    /// The reach of a new window, if it exceeds `present` and the metadata answers.
    pub(crate) async fn wider_reach(self, present: Reach) -> Option<Reach> {
        let volume = self.identity.volume;
        let placement = self.pool.current_placement(volume).await.ok()?;
        let protection = self.pool.protection(volume, placement.clone()).await.ok()?;
        let wider =
            Some(Reach::of(&placement, protection.spread)).filter(|it| it.exceeds(&present))?;
        // Flushes wait for a move, so none begins while the metadata has no leader.
        self.view.service().volume_by_id(volume).await.ok().map(|_| wider)
    }

    /// Stores the blocks with their full number of copies, or moves the head past all windows. Then
    /// commits the next window. `sealed`: the block before them.
    pub(crate) async fn move_log(
        self,
        sealed: Option<Witness>,
        blocks: Vec<BlockContent>,
        head: Option<Head>,
        mut plan: WindowPlan,
    ) -> Result<WindowBlocks, Error> {
        for block in &blocks {
            self.store_block(block, &mut plan.avoid).await?;
        }
        self.check_past(sealed.as_ref()).await?;
        if let Some(head) = head {
            self.commit_head(head).await?;
        }
        self.open_window(plan).await
    }

    /// Commits a window on peers that answer.
    pub(crate) async fn open_window(self, plan: WindowPlan) -> Result<WindowBlocks, Error> {
        self.open_window_beside(plan, None).await
    }

    /// Commits a window and `head` concurrently. Either may come first: a head without a window has an empty log.
    pub(crate) async fn open_window_beside(
        &self,
        mut plan: WindowPlan,
        mut head: Option<Head>,
    ) -> Result<WindowBlocks, Error> {
        let Identity { volume, inode, .. } = self.identity;
        let block = move |index| BlockRef {
            volume,
            kind: BlockKind::Data,
            inode,
            index: BlockIndex(index),
        };
        let blocks: Vec<_> = (plan.first.0..plan.first.0 + self.window_blocks).map(block).collect();
        // The pool knows whether it can spare a slow peer. Excluding one more could leave a single copy.
        let complaints = self.pool.complaints(volume);
        plan.avoid.retain(|peer| !complaints.contains(&(*peer, Complaint::Slow)));
        loop {
            let placement = self.place(None, &plan.avoid).await;
            if let Some((peers, protection)) = self.enough_peers_of(&blocks, &placement).await {
                let reach = Reach::of(&placement, protection.spread);
                let moved = OptionFuture::from(head.take().map(|head| self.commit_head(head)));
                let (is_committed, moved) = join(self.commit_window(&plan, placement), moved).await;
                moved.transpose()?;
                if is_committed? {
                    return Ok(WindowBlocks { first: plan.first, peers, reach });
                }
            }
            plan.avoid.clear();
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Commits the window; `false` if its ring is outdated and the window must be placed again.
    async fn commit_window(&self, plan: &WindowPlan, placement: Placement) -> Result<bool, Error> {
        let Identity { volume, inode, epoch, .. } = self.identity;
        let window = Window {
            epoch,
            inode,
            ring: RingVersion(placement.ring),
            excluded: placement.excluded.into_iter().collect(),
            layout: placement.layout,
            first: plan.first,
            count: self.window_blocks,
            after: plan.after.map(|(block, offset)| LogPosition { inode, block, offset }),
        };
        match self.execute(Command::CommitWindow { volume, window: window.clone() }).await {
            Ok(_) => Ok(true),
            Err(Error::Refused(Refusal::NoSuchRing(_))) => Ok(false),
            // An earlier attempt may have succeeded although its answer was lost.
            Err(Error::Refused(Refusal::WindowOrder))
                if self.follow().await?.newest.borrow().1.windows.last() == Some(&window) =>
            {
                Ok(true)
            }
            Err(error) => Err(error),
        }
    }
}
