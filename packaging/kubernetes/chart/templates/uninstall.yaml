# Without the driver, no volume can be unmounted. 'helm uninstall --no-hooks' skips this check.
apiVersion: batch/v1
kind: Job
metadata:
  name: torus-volumes-must-be-unused
  namespace: {{ .Release.Namespace }}
  annotations: {helm.sh/hook: pre-delete, helm.sh/hook-delete-policy: "before-hook-creation,hook-succeeded"}
spec:
  backoffLimit: 0
  activeDeadlineSeconds: 120
  template:
    spec:
      restartPolicy: Never
      nodeSelector: {{ toJson .Values.controller.nodeSelector }}
      {{- include "torus.torusctl" . | nindent 6 }}
        command:
        - sh
        - -ec
        - |
          volumes=$(torusctl --json volume list)
          case $volumes in *'"in_use_by": "'*) torusctl volume list; echo "Stop the pods that use these volumes first."; exit 1 ;; esac
