{{- if .Values.drainGuard.nodes }}
{{- if lt (int .Values.drainGuard.nodes) 3 }}
{{- fail "drainGuard.nodes must be 0, or at least 3: with fewer nodes, the metadata loses its majority in a drain" }}
{{- end }}
# A drain evicts the guard of its node, which the budget allows only while the other guards are ready. That is why each asks about every
# host, and not only its own. The guard of a drained node has no other place, so the next drain waits for that node.
apiVersion: apps/v1
kind: Deployment
metadata: {name: torus-drain-guard, namespace: {{ .Release.Namespace }}}
spec:
  replicas: {{ .Values.drainGuard.nodes }}
  strategy: {type: Recreate}
  selector: {matchLabels: {app: torus-drain-guard}}
  template:
    metadata: {labels: {app: torus-drain-guard}}
    spec:
      priorityClassName: system-cluster-critical
      nodeSelector: {torus/storage: "true"}
      tolerations: {{ toJson .Values.drainGuard.tolerations }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
          - {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: torus-drain-guard}}}
      {{- include "torus.torusctl" . | nindent 6 }}
        command: [sleep, infinity]
        readinessProbe:
          exec:
            command:
            - sh
            - -ec
            - |
              torusctl wait --healthy --timeout 5s
              peers=$(torusctl --json peer list)
              echo "$peers" | sed -n 's/^ *"host": "\(.*\)",*$/\1/p' | sort -u | xargs -n 1 torusctl peer ok-to-stop
          periodSeconds: 15
          timeoutSeconds: 60
          failureThreshold: 1
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: torus-drain-guard, namespace: {{ .Release.Namespace }}}
spec:
  maxUnavailable: 1
  selector: {matchLabels: {app: torus-drain-guard}}
{{- end }}
