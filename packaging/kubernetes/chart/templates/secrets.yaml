{{- range $role, $pem := .Values.credentials }}
{{- $data := b64enc $pem }}
{{- /* Helm forgets the values that an upgrade does not repeat, and would delete a secret that it has made. */}}
{{- $former := lookup "v1" "Secret" $.Release.Namespace (print "torus-" $role) }}
{{- if and (not $data) (eq (dig "metadata" "annotations" "meta.helm.sh/release-name" "" $former) $.Release.Name) }}
{{- $data = index $former.data "credentials.pem" }}
{{- end }}
{{- if $data }}
---
apiVersion: v1
kind: Secret
metadata: {name: torus-{{ $role }}, namespace: {{ $.Release.Namespace }}}
data: {credentials.pem: {{ $data }}}
{{- end }}
{{- end }}
