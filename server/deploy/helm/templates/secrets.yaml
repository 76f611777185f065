{{- /*
Both Secrets are generated once. An upgrade copies their current contents, and an uninstall keeps
them, as it does the volumes that depend on them.
*/}}
{{- if not .Values.existingSecret }}
{{- $name := include "basalt.secretName" . }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "basalt.labels" . | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
data:
  {{- with (lookup "v1" "Secret" .Release.Namespace $name).data }}
  {{- toYaml . | nindent 2 }}
  {{- else }}
  cluster.secret: {{ randAlphaNum 64 | b64enc }}
  admin-password: {{ randAlphaNum 32 | b64enc }}
  {{- end }}
{{- end }}
{{- if and .Values.tls.enabled (not .Values.tls.existingSecret) }}
{{- $name := include "basalt.tlsSecretName" . }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "basalt.labels" . | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
type: kubernetes.io/tls
data:
  {{- with (lookup "v1" "Secret" .Release.Namespace $name).data }}
  {{- toYaml . | nindent 2 }}
  {{- else }}
  {{- $service := include "basalt.name" . }}
  {{- $hosts := list (printf "*.%s" (include "basalt.podDomain" .)) $service "localhost" }}
  {{- range list "" ".svc" (printf ".svc.%s" .Values.clusterDomain) }}
  {{- $hosts = append $hosts (printf "%s.%s%s" $service $.Release.Namespace .) }}
  {{- end }}
  {{- $authority := genCA (printf "%s-ca" $service) 3650 }}
  {{- $certificate := genSignedCert $service nil $hosts 3650 $authority }}
  ca.crt: {{ $authority.Cert | b64enc }}
  tls.crt: {{ $certificate.Cert | b64enc }}
  tls.key: {{ $certificate.Key | b64enc }}
  {{- end }}
{{- end }}
