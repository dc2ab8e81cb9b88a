# Addresses of daemons, like 10.0.0.1:40000. One that answers is enough.
peers: []

# 'make image' builds it. Push it to your registry, or load it on each node.
image: torus:0.4.0
# Like [{name: registry}]
imagePullSecrets: []

# A second installation needs another name, another namespace and another storageClass.name.
driverName: csi.torus

# The files of 'torusctl credentials create NAME --role controller' and '--role node', by --set-file.
# An upgrade without them keeps the secrets. Otherwise, the secrets torus-controller and torus-node must have the key credentials.pem.
credentials:
  controller: ""
  node: ""

storageClass:
  name: torus
  isDefault: false
  reclaimPolicy: Delete
  # Also: snapshots, backups, backupStore, at, encrypted, and the settings in docs/reference/settings.md, like replication and iops
  parameters:
    csi.storage.k8s.io/fstype: ext4

# The namespaces whose secrets the controller may read, for the keys of encrypted claims. "*" stands for all.
keyNamespaces: []

controller:
  nodeSelector: {}
  # For a cluster of one node whose daemon listens on 127.0.0.1.
  hostNetwork: false
  resources: {requests: {cpu: 20m, memory: 32Mi}}

node:
  nodeSelector: {}
  # kubelet's --root-dir, without symbolic links.
  kubeletDir: /var/lib/kubelet
  # nbd, or fuse for tests where the kernel has no NBD driver.
  attach: nbd
  # Disks go on while the driver is replaced. They run in the host's control group torus-csi, outside of these resources.
  disksOutliveDriver: true
  resources: {requests: {cpu: 100m, memory: 64Mi}}

# Makes a drain wait until the peers of its node may stop. Set it to the number of nodes with the label torus/storage=true, at least 3.
drainGuard:
  nodes: 0
  # For the taints of these nodes. A guard must not tolerate a cordon.
  tolerations: [{key: node-role.kubernetes.io/control-plane, operator: Exists}]

# Runs torusd in a DaemonSet, on the nodes with the label torus/storage=true. Their addresses are the peers.
daemons:
  enabled: false
  # The node that creates the cluster.
  firstNode: ""
  dataDir: /var/lib/torus
  size: 100GiB
  # The class of that disk. Empty: ssd or hdd, as the kernel says.
  class: ""
  replication: 3
  # Further disks that each of these nodes has, like [{dataDir: /mnt/disk2, size: 80%, class: hdd}]. The directories must exist. Add new ones at the end.
  disks: []
  # The zone of each node, like {node1: rack-1, node2: rack-2}
  zones: {}
  # For each disk.
  resources: {requests: {cpu: 500m, memory: 256Mi}}
  # With SELinux, {seLinuxOptions: {type: spc_t}} lets them write to the directories of the node.
  securityContext: {}
  # The Service torusd, for the metrics and the web page. It opens port 4080 on the nodes, and one more for each further disk.
  service:
    enabled: false
    # The page needs a secret of the type kubernetes.io/tls, and 'torusctl login'.
    tlsSecret: ""

sidecars:
  provisioner: registry.k8s.io/sig-storage/csi-provisioner:v6.3.0
  resizer: registry.k8s.io/sig-storage/csi-resizer:v2.2.0
  snapshotter: registry.k8s.io/sig-storage/csi-snapshotter:v8.6.0
  resources: {requests: {cpu: 10m, memory: 32Mi}}
