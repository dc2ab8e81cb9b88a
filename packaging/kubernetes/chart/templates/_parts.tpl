{{- define "torus.peers" -}}
{{- if not .Values.peers }}{{ fail "name the daemons: --set 'peers={10.0.0.1:40000,10.0.0.2:40000}'" }}{{ end -}}
{{ join "," .Values.peers | quote }}
{{- end }}

{{- define "torus.environment" -}}
- {name: TORUS_CLUSTER, value: {{ include "torus.peers" . }}}
- {name: TORUS_CREDENTIALS, value: /credentials/credentials.pem}
{{- end }}

{{- define "torus.unprivileged" -}}
securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
{{- end }}
