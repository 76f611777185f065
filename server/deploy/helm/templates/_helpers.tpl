{{/* The prefix of all object names. */}}
{{- define "basalt.name" -}}
{{- if contains "basalt" .Release.Name }}{{ .Release.Name }}{{ else }}{{ .Release.Name }}-basalt{{ end }}
{{- end }}

{{/* The DNS domain of the pods of all tiers. */}}
{{- define "basalt.podDomain" -}}
{{ include "basalt.name" . }}-pods.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "basalt.secretName" -}}
{{ .Values.existingSecret | default (include "basalt.name" .) }}
{{- end }}

{{- define "basalt.tlsSecretName" -}}
{{ .Values.tls.existingSecret | default (printf "%s-tls" (include "basalt.name" .)) }}
{{- end }}

{{/* The labels that never change. Selectors and volume claim templates are immutable. */}}
{{- define "basalt.releaseLabels" -}}
app.kubernetes.io/name: basalt
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* The labels of the pods that run instances, which excludes those of backups. */}}
{{- define "basalt.instanceLabels" -}}
{{ include "basalt.releaseLabels" . }}
app.kubernetes.io/component: instance
{{- end }}

{{- define "basalt.labels" -}}
{{ include "basalt.releaseLabels" . }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "basalt-%s" .Chart.Version | replace "+" "_" }}
{{- end }}

{{/* The fields that all containers share. */}}
{{- define "basalt.container" -}}
{{- $repository := required "image.repository is required" .Values.image.repository -}}
image: {{ printf "%s:%s" $repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext: {{- toYaml .Values.securityContext | nindent 2 }}
terminationMessagePolicy: FallbackToLogsOnError
{{- end }}

{{/* The fields that all pods share. */}}
{{- define "basalt.pod" -}}
serviceAccountName: {{ include "basalt.name" . }}
automountServiceAccountToken: false
# The variables of a Service named basalt would look like settings.
enableServiceLinks: false
securityContext: {{- toYaml .Values.podSecurityContext | nindent 2 }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{/* A YAML map of the tiers, each with its defaults filled in and its number of pods. */}}
{{- define "basalt.tiers" -}}
{{- $tiers := dict }}
{{- range $name, $overrides := .Values.tiers }}
{{- $tier := mergeOverwrite (deepCopy $.Values.tierDefaults) (deepCopy $overrides) }}
{{- $_ := set $tiers $name (set $tier "pods" (mul $tier.replicaSets $tier.replicationFactor)) }}
{{- end }}
{{- if not (hasKey $tiers .Values.defaultTier) }}
{{- fail (printf "defaultTier is %q, but tiers has no such key" .Values.defaultTier) }}
{{- end }}
{{- toYaml $tiers }}
{{- end }}

{{/*
The space-separated host names of the first pods of the default tier. The first one creates the
cluster once all others have answered that they have no data. The list does not grow with the tier,
so adding a replica set restarts no pod.
*/}}
{{- define "basalt.seeds" -}}
{{- $tier := get (include "basalt.tiers" . | fromYaml) .Values.defaultTier }}
{{- $prefix := printf "%s-%s" (include "basalt.name" .) .Values.defaultTier }}
{{- $hosts := list }}
{{- range until (min $tier.pods (max 3 $tier.replicationFactor) | int) }}
{{- $hosts = append $hosts (printf "%s-%d.%s" $prefix . (include "basalt.podDomain" $)) }}
{{- end }}
{{- join " " $hosts }}
{{- end }}
