# Addresses of daemons, like 10.0.0.1:40000. One that answers is enough.
peers: []

# 'make image' builds it. Push it to your registry, or load it on each node.
image: torus:0.2.0

# The files of 'torusctl credentials create NAME --role controller' and '--role node', by --set-file.
# Without them, the secrets torus-controller and torus-node must have the key credentials.pem.
credentials:
  controller: ""
  node: ""

storageClass:
  name: torus
  isDefault: false
  # Also: replication: "2", iops: "2000", bandwidth: 100MiB
  parameters:
    csi.storage.k8s.io/fstype: ext4

controller:
  nodeSelector: {}

node:
  nodeSelector: {}
  kubeletDir: /var/lib/kubelet
  # nbd, or fuse for tests where the kernel has no NBD driver.
  attach: nbd

# Runs torusd in a DaemonSet, on the nodes with the label torus/storage=true. Their addresses are the peers.
daemons:
  enabled: false
  # The node that creates the cluster.
  firstNode: ""
  dataDir: /var/lib/torus
  size: 100GiB
  replication: 3

sidecars:
  provisioner: registry.k8s.io/sig-storage/csi-provisioner:v6.3.0
  resizer: registry.k8s.io/sig-storage/csi-resizer:v2.2.0
  snapshotter: registry.k8s.io/sig-storage/csi-snapshotter:v8.6.0
