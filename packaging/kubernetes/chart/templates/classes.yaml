apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata: {name: {{ .Values.driverName }}}
spec:
  # A volume follows its pod. The cluster itself refuses a second writer, and shuts out a former one.
  attachRequired: false
  fsGroupPolicy: File
  volumeLifecycleModes: [Persistent]
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: {{ .Values.storageClass.name }}
  annotations: {storageclass.kubernetes.io/is-default-class: {{ .Values.storageClass.isDefault | quote }}}
provisioner: {{ .Values.driverName }}
reclaimPolicy: {{ .Values.storageClass.reclaimPolicy }}
allowVolumeExpansion: true
# Deleted files give their space back to the cluster.
mountOptions: [discard]
parameters:
{{- range $key, $value := .Values.storageClass.parameters }}
  {{ $key }}: {{ include "torus.text" $value }}
{{- end }}
{{- if .Capabilities.APIVersions.Has "snapshot.storage.k8s.io/v1" }}
---
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshotClass
metadata: {name: {{ .Values.storageClass.name }}}
driver: {{ .Values.driverName }}
deletionPolicy: Delete
{{- end }}
{{- if .Capabilities.APIVersions.Has "groupsnapshot.storage.k8s.io/v1" }}
---
apiVersion: groupsnapshot.storage.k8s.io/v1
kind: VolumeGroupSnapshotClass
metadata: {name: {{ .Values.storageClass.name }}}
driver: {{ .Values.driverName }}
deletionPolicy: Delete
{{- end }}
