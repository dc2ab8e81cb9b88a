{{- range $role, $pem := .Values.credentials }}
{{- if $pem }}
---
apiVersion: v1
kind: Secret
metadata: {name: torus-{{ $role }}, namespace: {{ $.Release.Namespace }}}
data: {credentials.pem: {{ $pem | b64enc }}}
{{- end }}
{{- end }}
