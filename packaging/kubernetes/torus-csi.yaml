# Written by packaging/kubernetes/manifests. docs/kubernetes.md says how to replace TORUS_PEERS and to make the secrets.
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: torus-controller, namespace: torus}
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: torus
  annotations: {storageclass.kubernetes.io/is-default-class: "false"}
provisioner: csi.torus
reclaimPolicy: Delete
allowVolumeExpansion: true
# Deleted files give their space back to the cluster.
mountOptions: [discard]
parameters:
  csi.storage.k8s.io/fstype: "ext4"
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: torus-controller}
rules:
- {apiGroups: [""], resources: [persistentvolumes], verbs: [get, list, watch, create, update, patch, delete]}
- {apiGroups: [""], resources: [persistentvolumeclaims], verbs: [get, list, watch, update, patch]}
- {apiGroups: [""], resources: [persistentvolumeclaims/status], verbs: [update, patch]}
- {apiGroups: [""], resources: [events], verbs: [list, watch, create, update, patch]}
- {apiGroups: [""], resources: [nodes, pods], verbs: [get, list, watch]}
# To restart a pod that has lost its volume.
- {apiGroups: [""], resources: [pods], verbs: [delete]}
- {apiGroups: [storage.k8s.io], resources: [storageclasses, csinodes, volumeattributesclasses], verbs: [get, list, watch]}
- apiGroups: [snapshot.storage.k8s.io, groupsnapshot.storage.k8s.io]
  resources: [volumesnapshotclasses, volumegroupsnapshotclasses]
  verbs: [get, list, watch]
- apiGroups: [snapshot.storage.k8s.io, groupsnapshot.storage.k8s.io]
  resources: [volumesnapshots, volumesnapshotcontents, volumesnapshotcontents/status, volumegroupsnapshotcontents, volumegroupsnapshotcontents/status]
  verbs: [get, list, watch, update, patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: torus-controller}
subjects: [{kind: ServiceAccount, name: torus-controller, namespace: torus}]
roleRef: {kind: ClusterRole, name: torus-controller, apiGroup: rbac.authorization.k8s.io}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: torus-node, namespace: torus}
spec:
  selector: {matchLabels: {app: torus-node}}
  template:
    metadata: {labels: {app: torus-node}}
    spec:
      # The kernel's NBD driver has its netlink interface only there.
      hostNetwork: true
      hostPID: true
      imagePullSecrets: []
      automountServiceAccountToken: false
      priorityClassName: system-node-critical
      nodeSelector: {}
      tolerations: [{operator: Exists}]
      # The driver first ends its calls, such as an unmount.
      terminationGracePeriodSeconds: 120
      containers:
      - name: driver
        image: torus:0.4.0
        # kubelet finds the driver by this socket. It sends the escaped path as the authority of HTTP/2 (grpc-go, encodeAuthority).
        # The crate http allows escapes there only before an @.
        args:
        - node
        - --socket=/var/lib/kubelet/plugins_registry/csi@torus.sock
        - --notes=/run/torus-csi
        - --ready-file=/tmp/ready
        - --outlive
        # An upgrade with a wrong value stops at the first node.
        readinessProbe: {exec: {command: [test, -e, /tmp/ready]}, periodSeconds: 5, timeoutSeconds: 10}
        resources: {"requests":{"cpu":"100m","memory":"64Mi"}}
        env:
        - {name: TORUS_CLUSTER, value: "TORUS_PEERS"}
        - {name: TORUS_DRIVER, value: csi.torus}
        - {name: TORUS_CREDENTIALS, value: /credentials/credentials.pem}
        - {name: TORUS_ATTACH, value: nbd}
        - {name: TORUS_NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
        securityContext: {privileged: true}
        volumeMounts:
        - {name: credentials, mountPath: /credentials}
        - {name: kubelet, mountPath: /var/lib/kubelet, mountPropagation: Bidirectional}
        - {name: devices, mountPath: /dev}
        - {name: modules, mountPath: /lib/modules, readOnly: true}
        - {name: groups, mountPath: /sys/fs/cgroup}
        # Disks outlive this container by these three.
        - {name: journals, mountPath: /dev/shm}
        - {name: claims, mountPath: /run/torus}
        - {name: notes, mountPath: /run/torus-csi}
      volumes:
      - {name: credentials, secret: {secretName: torus-node, defaultMode: 256}}
      - {name: kubelet, hostPath: {path: /var/lib/kubelet, type: Directory}}
      - {name: devices, hostPath: {path: /dev}}
      - {name: modules, hostPath: {path: /lib/modules}}
      - {name: groups, hostPath: {path: /sys/fs/cgroup}}
      - {name: journals, hostPath: {path: /dev/shm}}
      - {name: claims, hostPath: {path: /run/torus, type: DirectoryOrCreate}}
      - {name: notes, hostPath: {path: /run/torus-csi, type: DirectoryOrCreate}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: torus-controller, namespace: torus}
spec:
  # Disks do not need it, so one is enough.
  replicas: 1
  strategy: {type: Recreate}
  selector: {matchLabels: {app: torus-controller}}
  template:
    metadata: {labels: {app: torus-controller}}
    spec:
      serviceAccountName: torus-controller
      imagePullSecrets: []
      hostNetwork: false
      priorityClassName: system-cluster-critical
      nodeSelector: {}
      terminationGracePeriodSeconds: 5
      tolerations:
      - {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 10}
      - {key: node.kubernetes.io/not-ready, operator: Exists, effect: NoExecute, tolerationSeconds: 10}
      containers:
      - name: driver
        image: torus:0.4.0
        args: [controller, --socket, /csi/socket, --ready-file, /csi/ready]
        readinessProbe: {exec: {command: [test, -e, /csi/ready]}, periodSeconds: 5, timeoutSeconds: 10}
        resources: {"requests":{"cpu":"20m","memory":"32Mi"}}
        env:
        - {name: TORUS_CLUSTER, value: "TORUS_PEERS"}
        - {name: TORUS_DRIVER, value: csi.torus}
        - {name: TORUS_CREDENTIALS, value: /credentials/credentials.pem}
        securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
        volumeMounts: [{name: socket, mountPath: /csi}, {name: credentials, mountPath: /credentials}]
      - name: provisioner
        image: registry.k8s.io/sig-storage/csi-provisioner:v6.3.0
        args: [--csi-address=/csi/socket, --timeout=60s, --retry-interval-max=30s, --extra-create-metadata]
        securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
        resources: {"requests":{"cpu":"10m","memory":"32Mi"}}
        volumeMounts: [{name: socket, mountPath: /csi}]
      - name: resizer
        image: registry.k8s.io/sig-storage/csi-resizer:v2.2.0
        args: [--csi-address=/csi/socket, --timeout=60s, --retry-interval-max=30s, --handle-volume-inuse-error=false]
        securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
        resources: {"requests":{"cpu":"10m","memory":"32Mi"}}
        volumeMounts: [{name: socket, mountPath: /csi}]
      - name: snapshotter
        image: registry.k8s.io/sig-storage/csi-snapshotter:v8.6.0
        args:
        - --csi-address=/csi/socket
        - --retry-interval-max=30s
        - --feature-gates=CSIVolumeGroupSnapshot=false
        securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
        resources: {"requests":{"cpu":"10m","memory":"32Mi"}}
        volumeMounts: [{name: socket, mountPath: /csi}]
      volumes:
      - {name: socket, emptyDir: {}}
      - {name: credentials, secret: {secretName: torus-controller, defaultMode: 256}}
---
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata: {name: csi.torus}
spec:
  # A volume follows its pod. The cluster itself refuses a second writer, and shuts out a former one.
  attachRequired: false
  fsGroupPolicy: File
  volumeLifecycleModes: [Persistent]
---
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshotClass
metadata: {name: torus}
driver: csi.torus
deletionPolicy: Delete
