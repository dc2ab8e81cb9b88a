# What the driver supports, for Kubernetes' tests of external storage (`driverDefinition` in test/e2e/storage/external/external.go).
StorageClass: {FromExistingClassName: torus}
SnapshotClass: {FromExistingClassName: torus}
GroupSnapshotClass: {FromExistingClassName: torus}
VolumeAttributesClass: {FromExistingClassName: torus}
DriverInfo:
  Name: csi.torus
  SupportedSizeRange: {Min: 300Mi}
  SupportedFsType: {ext4: {}, xfs: {}}
  SupportedMountOption: {noatime: {}}
  MaxFileSize: 104857600
  Capabilities: {persistence: true, block: true, fsGroup: true, exec: true, multipods: true, snapshotDataSource: true,
    pvcDataSource: true, groupSnapshot: true, controllerExpansion: true, nodeExpansion: true, onlineExpansion: true,
    offlineExpansion: true, readWriteOncePod: true, capReadOnlyMany: true, RWX: true, multiplePVsSameID: true}
  StressTestOptions: {NumPods: 4, NumRestarts: 3}
  VolumeSnapshotStressTestOptions: {NumPods: 4, NumSnapshots: 4}
  VolumeModifyStressTestOptions: {NumPods: 4}
  VolumeGroupSnapshotStressTestOptions: {NumPods: 3, NumSnapshots: 3}
