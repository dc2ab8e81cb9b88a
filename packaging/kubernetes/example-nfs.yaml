# The claim `shared`, which pods on any number of nodes can write to: NFS-Ganesha serves it from a Torus volume.
# See "Share a file system" in docs/kubernetes.md.
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: torus-nfs}
provisioner: csi.torus
allowVolumeExpansion: true
# File handles contain the ID of the file system (posix_get_fsid in Ganesha). That of XFS changes with the device, and so with the node.
parameters: {csi.storage.k8s.io/fstype: ext4}
# Ganesha syncs neither new files nor its list of clients, although clients rely on both. Nor does it sync changes of size, mode or owner.
mountOptions: [discard, dirsync, commit=1]
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: nfs}
spec:
  storageClassName: torus-nfs
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 1Gi}}
---
# The server's list of clients has its own claim, so that a full share cannot keep a client off it.
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: nfs-clients}
spec:
  storageClassName: torus-nfs
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 64Mi}}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: nfs}
data:
  ganesha.conf: |
    NFS_CORE_PARAM { Protocols = 4; Enable_NLM = false; Enable_RQUOTA = false; Enable_UDP = false; }
    NFSv4 {
      Minor_Versions = 1, 2; Only_Numeric_Owners = true;
      # The next server finds the clients here, and gives them time to reclaim their open files and locks.
      RecoveryRoot = /clients; Lease_Lifetime = 60; Grace_Period = 90;
    }
    EXPORT {
      Export_Id = 1; Path = /volume/files; Pseudo = /files; Protocols = 4;
      Access_Type = RW; Squash = None; SecType = sys;
      FSAL { Name = VFS; }
    }
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: nfs}
spec:
  strategy: {type: Recreate}
  selector: {matchLabels: {app: nfs}}
  template:
    metadata: {labels: {app: nfs}}
    spec:
      # Clients reclaim their state only from a server of the same name (RFC 8881, section 2.10.4).
      hostname: nfs
      automountServiceAccountToken: false
      tolerations:
      - {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 10}
      - {key: node.kubernetes.io/not-ready, operator: Exists, effect: NoExecute, tolerationSeconds: 10}
      containers:
      - name: ganesha
        image: nfs-ganesha:debian
        command:
        - sh
        - -ec
        - |
          ln -sf /proc/mounts /etc/mtab
          mkdir -p -m 1777 /volume/files
          exec ganesha.nfsd -F -L STDOUT -p /run/pid -f /config/ganesha.conf
        # To open files by their handles (open_by_handle_at(2)).
        securityContext: {capabilities: {add: [DAC_READ_SEARCH]}}
        readinessProbe: {tcpSocket: {port: 2049}, periodSeconds: 2}
        # A pod without requests is evicted first.
        resources: {requests: {cpu: 100m, memory: 256Mi}}
        volumeMounts: [{name: volume, mountPath: /volume}, {name: clients, mountPath: /clients}, {name: config, mountPath: /config}]
      volumes:
      - {name: volume, persistentVolumeClaim: {claimName: nfs}}
      - {name: clients, persistentVolumeClaim: {claimName: nfs-clients}}
      - {name: config, configMap: {name: nfs}}
---
apiVersion: v1
kind: Service
metadata: {name: nfs}
spec:
  # kubelet mounts it, and cannot look up the name of a service.
  clusterIP: 10.96.0.49
  selector: {app: nfs}
  ports: [{port: 2049}]
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: shared}
spec:
  storageClassName: ""
  accessModes: [ReadWriteMany]
  capacity: {storage: 1Gi}
  nfs: {server: 10.96.0.49, path: /files}
  # The client drops a dead connection after 30 s. It must reconnect from a new port, or conntrack routes it to the old pod.
  mountOptions: [nfsvers=4.1, hard, timeo=100, retrans=2, noresvport]
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: shared}
spec:
  storageClassName: ""
  volumeName: shared
  accessModes: [ReadWriteMany]
  resources: {requests: {storage: 1Gi}}
