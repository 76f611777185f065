{{- if .Values.backup.enabled }}
{{- $backup := .Values.backup }}
{{- $location := $backup.url | default "/backup/basalt" }}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ include "basalt.name" . | trunc 45 | trimSuffix "-" }}-backup
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "basalt.labels" . | nindent 4 }}
spec:
  schedule: {{ $backup.schedule | quote }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 3
      activeDeadlineSeconds: {{ int64 $backup.deadlineSeconds }}
      template:
        metadata:
          labels:
            {{- include "basalt.releaseLabels" . | nindent 12 }}
            app.kubernetes.io/component: backup
        spec:
          {{- include "basalt.pod" . | nindent 10 }}
          restartPolicy: Never
          # Old backups are deleted only after the new one is complete. The shell removes a final
          # newline from the password, as the script that sets the password does.
          initContainers:
            - name: backup
              command: ["sh", "-c", "PGPASSWORD=`printf %s \"$PGPASSWORD\"` exec \"$@\"", "-"]
              args:
                - basalt
                - backup
                - {{ printf "--to=%s" $location | quote }}
                {{- range include "basalt.seeds" . | splitList " " }}
                - --connect=postgres://admin@{{ . }}:4327/postgres
                {{- end }}
                {{- range $backup.extraArgs }}
                - {{ quote . }}
                {{- end }}
              {{- include "basalt.backupContainer" . | nindent 14 }}
          containers:
            - name: prune
              args:
                - backup
                - prune
                - {{ printf "--from=%s" $location | quote }}
                - --keep={{ int64 $backup.keep }}
              {{- include "basalt.backupContainer" . | nindent 14 }}
          volumes:
            {{- if .Values.tls.enabled }}
            - name: tls
              secret:
                secretName: {{ include "basalt.tlsSecretName" . | quote }}
                items: [{key: ca.crt, path: ca.crt}]
            {{- end }}
            {{- with $backup.existingClaim }}
            - name: backup
              persistentVolumeClaim:
                claimName: {{ quote . }}
            {{- end }}
{{- end }}

{{- /* The fields that both containers of a backup share. */}}
{{- define "basalt.backupContainer" -}}
{{ include "basalt.container" . }}
resources: {{- toYaml .Values.backup.resources | nindent 2 }}
{{- with .Values.backup.envSecret }}
envFrom:
  - secretRef: {name: {{ quote . }}}
{{- end }}
env:
  - name: PGPASSWORD
    valueFrom:
      secretKeyRef:
        name: {{ include "basalt.secretName" . | quote }}
        key: admin-password
  {{- if .Values.tls.enabled }}
  - name: PGSSLMODE
    value: verify-full
  - name: PGSSLROOTCERT
    value: /etc/basalt/tls/ca.crt
  {{- end }}
volumeMounts:
  {{- if .Values.tls.enabled }}
  - {name: tls, mountPath: /etc/basalt/tls, readOnly: true}
  {{- end }}
  {{- if .Values.backup.existingClaim }}
  - {name: backup, mountPath: /backup}
  {{- end }}
{{- end }}
