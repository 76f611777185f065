# One budget covers all tiers, because the ring and arbiters form quorums across tiers.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "basalt.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "basalt.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  # A pod that is not ready can still be a voter that a quorum needs.
  unhealthyPodEvictionPolicy: IfHealthyBudget
  selector:
    matchLabels: {{- include "basalt.instanceLabels" . | nindent 6 }}
