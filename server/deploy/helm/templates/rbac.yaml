apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "basalt.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "basalt.labels" . | nindent 4 }}
automountServiceAccountToken: false
{{- if .Values.zoneLabel }}
{{- /* These objects have no namespace, so their name must tell namespaces apart. */}}
{{- $role := printf "%s:%s" .Release.Namespace (include "basalt.name" .) }}
---
# Lets a pod read the zone of its node.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $role }}
  labels: {{- include "basalt.labels" . | nindent 4 }}
rules:
  - apiGroups: [""]
    resources: [nodes]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $role }}
  labels: {{- include "basalt.labels" . | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: {{ $role }}
subjects:
  - kind: ServiceAccount
    name: {{ include "basalt.name" . }}
    namespace: {{ .Release.Namespace | quote }}
{{- end }}
