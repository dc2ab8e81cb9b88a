{{- if .Values.daemons.enabled }}
{{- $first := required "name the node that creates the cluster: --set daemons.firstNode=NAME" .Values.daemons.firstNode }}
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: torusd, namespace: {{ .Release.Namespace }}}
spec:
  selector: {matchLabels: {app: torusd}}
  # Kubernetes does not know when a peer has its copies again. Delete one pod at a time, and run 'torusctl wait --healthy'.
  updateStrategy: {type: OnDelete}
  template:
    metadata: {labels: {app: torusd}}
    spec:
      hostNetwork: true
      automountServiceAccountToken: false
      priorityClassName: system-node-critical
      nodeSelector: {torus/storage: "true"}
      tolerations: [{operator: Exists}]
      containers:
      - name: torusd
        image: {{ .Values.image }}
        command:
        - sh
        - -ec
        - |
          set -- torusd --peer-address "$ADDRESS:40000" --auto-join
          # Once there is a token, there is a cluster. So a first node with a new disk joins it too.
          until [ -e /token/token ] || [ "$NODE" = {{ $first }} ]; do sleep 1; done
          [ ! -e /token/token ] || set -- "$@" --join "$TORUS_CLUSTER" --token-file /token/token
          exec "$@"
        env:
        - {name: TORUS_CLUSTER, value: {{ include "torus.peers" . }}}
        - {name: TORUS_DATA_DIR, value: /data/daemon}
        - {name: TORUS_SIZE, value: {{ .Values.daemons.size | quote }}}
        - {name: XDG_CONFIG_HOME, value: /data/admin}
        - {name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
        - {name: ADDRESS, valueFrom: {fieldRef: {fieldPath: status.hostIP}}}
        volumeMounts: [{name: data, mountPath: /data}, {name: token, mountPath: /token}]
      volumes:
      - {name: data, hostPath: {path: {{ .Values.daemons.dataDir }}, type: DirectoryOrCreate}}
      - {name: token, secret: {secretName: torus-token, optional: true, defaultMode: 256}}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: torus-init, namespace: {{ .Release.Namespace }}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: torus-init, namespace: {{ .Release.Namespace }}}
rules:
- {apiGroups: [""], resources: [secrets], resourceNames: [torus-token, torus-controller, torus-node], verbs: [get, create, patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: torus-init, namespace: {{ .Release.Namespace }}}
subjects: [{kind: ServiceAccount, name: torus-init, namespace: {{ .Release.Namespace }}}]
roleRef: {kind: Role, name: torus-init, apiGroup: rbac.authorization.k8s.io}
---
# Creates the cluster and the secrets that are missing. Each revision makes a token that is valid for a day.
apiVersion: batch/v1
kind: Job
metadata: {name: torus-init-{{ .Release.Revision }}, namespace: {{ .Release.Namespace }}}
spec:
  template:
    spec:
      serviceAccountName: torus-init
      hostNetwork: true
      nodeName: {{ $first }}
      restartPolicy: OnFailure
      containers:
      - name: init
        image: {{ .Values.image }}
        command:
        - bash
        - -euc
        - |
          account=/var/run/secrets/kubernetes.io/serviceaccount
          secret() { # NAME CURL-OPTION...
            curl -fsS -o /dev/null --cacert $account/ca.crt -H "Authorization: Bearer $(<$account/token)" "${@:2}" \
              "https://$KUBERNETES_SERVICE_HOST:$KUBERNETES_SERVICE_PORT/api/v1/namespaces/$(<$account/namespace)/secrets/torus-$1?fieldManager=torus"
          }
          put() { # NAME KEY FILE
            echo "{apiVersion: v1, kind: Secret, metadata: {name: torus-$1}, data: {$2: $(base64 -w0 "$3")}}" |
              secret "$1" -X PATCH -H 'Content-Type: application/apply-patch+yaml' --data-binary @-
          }
          cd "$(mktemp -d)"
          torusctl init --unattended --replication {{ .Values.daemons.replication }}
          torusctl token create --ttl 1day --uses 1000 >token
          put token token token
          for role in controller node; do
            secret $role 2>/dev/null && continue
            torusctl credentials create kubernetes-$role --role $role --output $role.pem
            put $role credentials.pem $role.pem
          done
        env: [{name: XDG_CONFIG_HOME, value: /data/admin}]
        volumeMounts: [{name: data, mountPath: /data}]
      volumes:
      - {name: data, hostPath: {path: {{ .Values.daemons.dataDir }}, type: DirectoryOrCreate}}
{{- end }}
