# A pod with a disk. It adds a line to a file each time that it starts, on whatever node.
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: example}
spec:
  storageClassName: torus
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 1Gi}}
---
apiVersion: v1
kind: Pod
metadata: {name: example}
spec:
  securityContext: {runAsUser: 1000, fsGroup: 1000}
  terminationGracePeriodSeconds: 1
  containers:
  - name: example
    image: busybox:1.37
    command: [sh, -ec, 'date >>/data/starts; sync; cat /data/starts; exec sleep 2000000000']
    volumeMounts: [{name: data, mountPath: /data}]
  volumes: [{name: data, persistentVolumeClaim: {claimName: example}}]
