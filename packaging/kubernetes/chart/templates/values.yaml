{{- /*
'helm upgrade --reuse-values' from 0.1.0 lacks the defaults of all newer values. Helm renders the templates in reverse order of their
names, so the others see what is added here.
*/}}
{{- if not .Values.driverName }}
{{- $newer := fromYaml `
driverName: csi.torus
imagePullSecrets: []
keyNamespaces: []
storageClass: {reclaimPolicy: Delete}
controller: {hostNetwork: false, resources: {requests: {cpu: 20m, memory: 32Mi}}}
node: {disksOutliveDriver: true, resources: {requests: {cpu: 100m, memory: 64Mi}}}
drainGuard: {nodes: 0, tolerations: []}
daemons: {disks: [], zones: {}, securityContext: {}, resources: {requests: {cpu: 500m, memory: 256Mi}}, service: {enabled: false}}
sidecars: {resources: {requests: {cpu: 10m, memory: 32Mi}}}
` }}
{{- range $key, $value := mergeOverwrite $newer .Values }}{{ $_ := set $.Values $key $value }}{{ end }}
{{- end }}
