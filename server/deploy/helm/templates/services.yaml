# Gives each pod a DNS name that outlasts its IP address.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "basalt.name" . }}-pods
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "basalt.labels" . | nindent 4 }}
spec:
  clusterIP: None
  # An instance becomes ready only after its peers have reached it.
  publishNotReadyAddresses: true
  selector: {{- include "basalt.instanceLabels" . | nindent 4 }}
  ports:
    - {name: peer, port: 3301, targetPort: peer}
    - {name: postgresql, port: 4327, targetPort: postgresql}
    - {name: http, port: 5327, targetPort: http}
---
# Passes clients to the instances that are ready, except arbiters.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "basalt.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "basalt.labels" . | nindent 4 }}
  {{- with .Values.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector:
    {{- include "basalt.instanceLabels" . | nindent 4 }}
    basalt/accepts-clients: "true"
  ports:
    - {name: postgresql, port: 4327, targetPort: postgresql}
    - {name: http, port: 5327, targetPort: http}
