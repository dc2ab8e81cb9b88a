{{- define "torus.peers" -}}
{{- if not .Values.peers }}{{ fail "name the daemons: --set 'peers={10.0.0.1:40000,10.0.0.2:40000}'" }}{{ end -}}
{{ join "," .Values.peers | quote }}
{{- end }}

{{- define "torus.environment" -}}
- {name: TORUS_CLUSTER, value: {{ include "torus.peers" . }}}
- {name: TORUS_DRIVER, value: {{ .Values.driverName }}}
- {name: TORUS_CREDENTIALS, value: /credentials/credentials.pem}
{{- end }}

{{- define "torus.unprivileged" -}}
securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
{{- end }}

{{/* What a second installation adds to the names that it would share with the first. */}}
{{- define "torus.suffix" -}}
{{ if ne .Values.driverName "csi.torus" }}-{{ .Values.driverName }}{{ end }}
{{- end }}

{{/* The specification of a pod that runs torusctl with the credentials of the controller, up to its command. */}}
{{- define "torus.torusctl" -}}
automountServiceAccountToken: false
imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
hostNetwork: {{ .Values.controller.hostNetwork }}
terminationGracePeriodSeconds: 1
volumes: [{name: credentials, secret: {secretName: torus-controller, defaultMode: 256}}]
containers:
- name: torusctl
  image: {{ .Values.image }}
  env:
  {{- include "torus.environment" . | nindent 2 }}
  {{ include "torus.unprivileged" . }}
  resources: {{ toJson .Values.sidecars.resources }}
  volumeMounts: [{name: credentials, mountPath: /credentials}]
{{- end }}

{{/* A value in quotes. Helm reads the numbers of a file as floats, and would print a million as 1e+06. */}}
{{- define "torus.text" -}}
{{ if kindIs "float64" . }}{{ toJson . | quote }}{{ else }}{{ quote . }}{{ end }}
{{- end }}
