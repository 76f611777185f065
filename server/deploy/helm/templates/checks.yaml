{{- /* Rejects values that would install, but give a cluster that is incomplete or loses data. */}}
{{- $prefix := include "basalt.name" . }}
{{- $tiers := include "basalt.tiers" . | fromYaml }}

{{- range $name, $tier := $tiers }}
  {{- /* A pod's revision label adds 11 characters to this name, and may have 63. */}}
  {{- if gt (len (printf "%s-%s" $prefix $name)) 52 }}
    {{- fail (printf "the name %s-%s is longer than 52 characters" $prefix $name) }}
  {{- end }}
  {{- if and $tier.zones (not $.Values.zoneLabel) }}
    {{- fail (printf "tier %s has zones, but zoneLabel is empty" $name) }}
  {{- end }}
  {{- /*
  An instance joins the first replica set that lacks its zone. With more zones than replicas, the
  last instances could all be in one zone, and their replica sets would stay incomplete.
  */}}
  {{- $factor := int $tier.replicationFactor }}
  {{- $isSharded := and $.Values.zoneLabel (gt (int $tier.replicaSets) 1) }}
  {{- if and (gt $factor 1) (or $isSharded $tier.zones) (ne (len $tier.zones) $factor) }}
    {{- fail (printf "tier %s must list exactly %d zones, one per replica" $name $factor) }}
  {{- end }}
{{- end }}

{{- range (lookup "apps/v1" "StatefulSet" .Release.Namespace "").items }}
  {{- $labels := .spec.selector.matchLabels | default dict }}
  {{- $name := get $labels "basalt/tier" }}
  {{- if and $name (eq (get $labels "app.kubernetes.io/instance") $.Release.Name) }}
    {{- $pods := dig $name "pods" 0 $tiers | int }}
    {{- if and (lt $pods (int .spec.replicas)) (not $.Values.allowScaleDown) }}
      {{- $change := printf "tier %s would shrink from %v to %d pods" $name .spec.replicas $pods }}
      {{- fail (printf "%s; expel their instances, and then set allowScaleDown" $change) }}
    {{- end }}
  {{- end }}
{{- end }}

{{- if and .Values.backup.enabled (eq (empty .Values.backup.url) (empty .Values.backup.existingClaim)) }}
  {{- fail "set exactly one of backup.url and backup.existingClaim" }}
{{- end }}
