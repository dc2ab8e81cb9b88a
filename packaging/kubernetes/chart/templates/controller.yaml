apiVersion: v1
kind: ServiceAccount
metadata: {name: torus-controller, namespace: {{ .Release.Namespace }}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: torus-controller{{ include "torus.suffix" . }}}
rules:
- {apiGroups: [""], resources: [persistentvolumes], verbs: [get, list, watch, create, update, patch, delete]}
- {apiGroups: [""], resources: [persistentvolumeclaims], verbs: [get, list, watch, update, patch]}
- {apiGroups: [""], resources: [persistentvolumeclaims/status], verbs: [update, patch]}
- {apiGroups: [""], resources: [events], verbs: [list, watch, create, update, patch]}
- {apiGroups: [""], resources: [nodes, pods], verbs: [get, list, watch]}
# To restart a pod that has lost its volume.
- {apiGroups: [""], resources: [pods], verbs: [delete]}
{{- if has "*" .Values.keyNamespaces }}
- {apiGroups: [""], resources: [secrets], verbs: [get]}
{{- end }}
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
metadata: {name: torus-controller{{ include "torus.suffix" . }}}
subjects: [{kind: ServiceAccount, name: torus-controller, namespace: {{ .Release.Namespace }}}]
roleRef: {kind: ClusterRole, name: torus-controller{{ include "torus.suffix" . }}, apiGroup: rbac.authorization.k8s.io}
{{- range without .Values.keyNamespaces "*" }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: torus-keys{{ include "torus.suffix" $ }}, namespace: {{ . }}}
rules: [{apiGroups: [""], resources: [secrets], verbs: [get]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: torus-keys{{ include "torus.suffix" $ }}, namespace: {{ . }}}
subjects: [{kind: ServiceAccount, name: torus-controller, namespace: {{ $.Release.Namespace }}}]
roleRef: {kind: Role, name: torus-keys{{ include "torus.suffix" $ }}, apiGroup: rbac.authorization.k8s.io}
{{- end }}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: torus-controller, namespace: {{ .Release.Namespace }}}
spec:
  # Disks do not need it, so one is enough.
  replicas: 1
  strategy: {type: Recreate}
  selector: {matchLabels: {app: torus-controller}}
  template:
    metadata: {labels: {app: torus-controller}}
    spec:
      serviceAccountName: torus-controller
      imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
      hostNetwork: {{ .Values.controller.hostNetwork }}
      priorityClassName: system-cluster-critical
      nodeSelector: {{ toJson .Values.controller.nodeSelector }}
      terminationGracePeriodSeconds: 5
      tolerations:
      - {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 10}
      - {key: node.kubernetes.io/not-ready, operator: Exists, effect: NoExecute, tolerationSeconds: 10}
      containers:
      - name: driver
        image: {{ .Values.image }}
        args: [controller, --socket, /csi/socket, --ready-file, /csi/ready]
        readinessProbe: {exec: {command: [test, -e, /csi/ready]}, periodSeconds: 5, timeoutSeconds: 10}
        resources: {{ toJson .Values.controller.resources }}
        env:
        {{- include "torus.environment" . | nindent 8 }}
        {{ include "torus.unprivileged" . }}
        volumeMounts: [{name: socket, mountPath: /csi}, {name: credentials, mountPath: /credentials}]
      - name: provisioner
        image: {{ .Values.sidecars.provisioner }}
        args: [--csi-address=/csi/socket, --timeout=60s, --retry-interval-max=30s, --extra-create-metadata]
        {{ include "torus.unprivileged" . }}
        resources: {{ toJson .Values.sidecars.resources }}
        volumeMounts: [{name: socket, mountPath: /csi}]
      - name: resizer
        image: {{ .Values.sidecars.resizer }}
        args: [--csi-address=/csi/socket, --timeout=60s, --retry-interval-max=30s, --handle-volume-inuse-error=false]
        {{ include "torus.unprivileged" . }}
        resources: {{ toJson .Values.sidecars.resources }}
        volumeMounts: [{name: socket, mountPath: /csi}]
      {{- if .Capabilities.APIVersions.Has "snapshot.storage.k8s.io/v1" }}
      - name: snapshotter
        image: {{ .Values.sidecars.snapshotter }}
        args:
        - --csi-address=/csi/socket
        - --retry-interval-max=30s
        - --feature-gates=CSIVolumeGroupSnapshot={{ .Capabilities.APIVersions.Has "groupsnapshot.storage.k8s.io/v1" }}
        {{ include "torus.unprivileged" . }}
        resources: {{ toJson .Values.sidecars.resources }}
        volumeMounts: [{name: socket, mountPath: /csi}]
      {{- end }}
      volumes:
      - {name: socket, emptyDir: {}}
      - {name: credentials, secret: {secretName: torus-controller, defaultMode: 256}}
