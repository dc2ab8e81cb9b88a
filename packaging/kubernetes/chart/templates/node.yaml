{{- $notes := print "/run/torus-csi" (include "torus.suffix" .) -}}
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: torus-node, namespace: {{ .Release.Namespace }}}
spec:
  selector: {matchLabels: {app: torus-node}}
  template:
    metadata: {labels: {app: torus-node}}
    spec:
      # The kernel's NBD driver has its netlink interface only there.
      hostNetwork: true
      hostPID: {{ .Values.node.disksOutliveDriver }}
      imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
      automountServiceAccountToken: false
      priorityClassName: system-node-critical
      nodeSelector: {{ toJson .Values.node.nodeSelector }}
      tolerations: [{operator: Exists}]
      # The driver first ends its calls, such as an unmount.
      terminationGracePeriodSeconds: 120
      containers:
      - name: driver
        image: {{ .Values.image }}
        # kubelet finds the driver by this socket. It sends the escaped path as the authority of HTTP/2 (grpc-go, encodeAuthority).
        # The crate http allows escapes there only before an @.
        args:
        - node
        - --socket={{ .Values.node.kubeletDir }}/plugins_registry/csi@torus{{ include "torus.suffix" . }}.sock
        - --notes={{ $notes }}
        - --ready-file=/tmp/ready
        {{- if .Values.node.disksOutliveDriver }}
        - --outlive
        {{- end }}
        # An upgrade with a wrong value stops at the first node.
        readinessProbe: {exec: {command: [test, -e, /tmp/ready]}, periodSeconds: 5, timeoutSeconds: 10}
        resources: {{ toJson .Values.node.resources }}
        env:
        {{- include "torus.environment" . | nindent 8 }}
        - {name: TORUS_ATTACH, value: {{ .Values.node.attach }}}
        - {name: TORUS_NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
        securityContext: {privileged: true}
        volumeMounts:
        - {name: credentials, mountPath: /credentials}
        - {name: kubelet, mountPath: {{ .Values.node.kubeletDir }}, mountPropagation: Bidirectional}
        - {name: devices, mountPath: /dev}
        - {name: modules, mountPath: /lib/modules, readOnly: true}
        {{- if .Values.node.disksOutliveDriver }}
        - {name: groups, mountPath: /sys/fs/cgroup}
        {{- end }}
        # Disks outlive this container by these three.
        - {name: journals, mountPath: /dev/shm}
        - {name: claims, mountPath: /run/torus}
        - {name: notes, mountPath: {{ $notes }}}
      volumes:
      - {name: credentials, secret: {secretName: torus-node, defaultMode: 256}}
      - {name: kubelet, hostPath: {path: {{ .Values.node.kubeletDir }}, type: Directory}}
      - {name: devices, hostPath: {path: /dev}}
      - {name: modules, hostPath: {path: /lib/modules}}
      - {name: groups, hostPath: {path: /sys/fs/cgroup}}
      - {name: journals, hostPath: {path: /dev/shm}}
      - {name: claims, hostPath: {path: /run/torus, type: DirectoryOrCreate}}
      - {name: notes, hostPath: {path: {{ $notes }}, type: DirectoryOrCreate}}
