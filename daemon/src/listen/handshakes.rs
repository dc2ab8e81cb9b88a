//! Limits the connections whose client is not known yet. They cost strangers nothing, so there could be any
//! number of them.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;

/// For all addresses together. Fewer than the files that a process may usually open.
const TOTAL_MAX: usize = 512;
/// For one address, so that it cannot keep others out.
const ADDRESS_MAX: usize = 128;

#[derive(Default)]
pub(super) struct PendingHandshakes {
    counts: Mutex<BTreeMap<IpAddr, usize>>,
}

/// One connection. Dropped when its client is known.
pub(super) struct PendingHandshake {
    all: Arc<PendingHandshakes>,
    address: IpAddr,
}

impl PendingHandshakes {
    /// Counts a new connection from `address`. `None` if there are too many.
    pub(super) fn admit(self: &Arc<Self>, address: IpAddr) -> Option<PendingHandshake> {
        let mut counts = self.counts.lock();
        let own = counts.get(&address).copied().unwrap_or_default();
        if own >= ADDRESS_MAX || counts.values().sum::<usize>() >= TOTAL_MAX {
            return None;
        }
        counts.insert(address, own + 1);
        Some(PendingHandshake { all: Arc::clone(self), address })
    }
}

impl Drop for PendingHandshake {
    fn drop(&mut self) {
        let mut counts = self.all.counts.lock();
        if let Some(count) = counts.get_mut(&self.address) {
            *count -= 1;
            if *count == 0 {
                counts.remove(&self.address);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_address_cannot_keep_others_out() {
        let all = Arc::new(PendingHandshakes::default());
        let address = |host: u8| IpAddr::from([10, 0, 0, host]);
        let admit = |host: u8| {
            let admitted: Vec<_> = (0..1000).map_while(|_| all.admit(address(host))).collect();
            admitted
        };
        let first = admit(1);
        let second = admit(2);
        assert_eq!((first.len(), second.len()), (ADDRESS_MAX, ADDRESS_MAX));
        let (third, fourth) = (admit(3), admit(4));
        assert_eq!(third.len() + fourth.len(), TOTAL_MAX - 2 * ADDRESS_MAX);
        assert!(all.admit(address(5)).is_none());
        drop(first);
        assert_eq!(admit(5).len(), ADDRESS_MAX);
        drop((second, third, fourth));
        assert!(all.counts.lock().is_empty());
    }
}
