//! What the driver says that it can do, by the numbers of the specification.
//!
//! It does not publish volumes to nodes. So Kubernetes has no attachment that could stay with a dead node, and the epoch of
//! a volume shuts out the former one.

use crate::wire::{Feature, Features, Number, PluginFeature, PluginFeatures};

pub fn of_plugin() -> PluginFeatures {
    const CONTROLLER: i32 = 1;
    const GROUP_CONTROLLER: i32 = 3;
    const ONLINE: i32 = 1;
    let service = |value| PluginFeature { service: Some(Number { value }), expansion: None };
    let expansion = PluginFeature { service: None, expansion: Some(Number { value: ONLINE }) };
    PluginFeatures { features: vec![service(CONTROLLER), service(GROUP_CONTROLLER), expansion] }
}

pub fn of_controller() -> Features {
    calls(&[
        1,  // create and delete volumes
        3,  // list them
        4,  // capacity
        5,  // create and delete snapshots
        6,  // list them
        7,  // clone volumes
        9,  // expand them
        11, // their condition
        12, // get one
        13, // tell one pod from all pods of a node
        14, // modify volumes
    ])
}

pub fn of_group_controller() -> Features {
    calls(&[1]) // create, delete and get group snapshots
}

pub fn of_node() -> Features {
    calls(&[
        1, // stage and unstage
        2, // statistics
        3, // expand
        4, // condition
        5, // tell one pod from all pods of a node
    ])
}

fn calls(numbers: &[i32]) -> Features {
    let feature = |&value| Feature { call: Some(Number { value }) };
    Features { features: numbers.iter().map(feature).collect() }
}
