{{- $prefix := include "basalt.name" . }}
{{- $domain := include "basalt.podDomain" . }}
{{- range $name, $tier := include "basalt.tiers" . | fromYaml }}
{{- $selector := printf "%s\nbasalt/tier: %q" (include "basalt.instanceLabels" $) $name }}
{{- $definition := merge (dict "replication_factor" $tier.replicationFactor) $tier.definition }}
{{- $mebibytes := mul (regexFind "^[0-9]+" $tier.memory | atoi) (ternary 1024 1 (hasSuffix "Gi" $tier.memory)) }}
{{- $request := dict "requests" (dict "memory" (printf "%dMi" (div (mul $mebibytes 3) 2))) }}
{{- $resources := mergeOverwrite $request $tier.resources }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $prefix }}-{{ $name }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "basalt.labels" $ | nindent 4 }}
spec:
  serviceName: {{ $prefix }}-pods
  replicas: {{ $tier.pods }}
  # No instance is ready without a quorum, so a pod cannot wait for its predecessor.
  podManagementPolicy: Parallel
  updateStrategy:
    type: {{ $tier.updateStrategy }}
  selector:
    matchLabels: {{- $selector | nindent 6 }}
  template:
    metadata:
      labels:
        {{- $selector | nindent 8 }}
        basalt/accepts-clients: {{ not $tier.definition.arbiter | quote }}
      annotations:
        kubectl.kubernetes.io/default-container: basalt
        {{- with $tier.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      {{- include "basalt.pod" $ | nindent 6 }}
      # After the preStop hook and the drain, the instance has 20 seconds to stop.
      terminationGracePeriodSeconds: {{ add $tier.drainSeconds 30 }}
      # The pod's init process then reaps the background job of the start script.
      shareProcessNamespace: true
      {{- range $key := list "nodeSelector" "tolerations" "priorityClassName" }}
      {{- with get $tier $key }}
      {{ $key }}: {{ toJson . }}
      {{- end }}
      {{- end }}
      {{- if $tier.zones }}
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
              - matchExpressions:
                  - key: {{ $.Values.zoneLabel }}
                    operator: In
                    values: {{ toJson $tier.zones }}
      {{- end }}
      {{- if $.Values.zoneLabel }}
      topologySpreadConstraints:
        # With too few zones, a pod stays pending instead of starting an incomplete replica set.
        - topologyKey: {{ $.Values.zoneLabel }}
          maxSkew: 1
          minDomains: {{ $tier.replicationFactor }}
          whenUnsatisfiable: DoNotSchedule
          labelSelector:
            matchLabels: {{- $selector | nindent 14 }}
      initContainers:
        - name: read-zone
          {{- include "basalt.container" $ | nindent 10 }}
          command:
            - sh
            - -c
            - | {{- $.Files.Get "scripts/read-zone.sh" | trim | nindent 14 }}
          env:
            - name: ZONE_LABEL
              value: {{ $.Values.zoneLabel }}
            - name: NODE_NAME
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
          resources: {{- toYaml $resources | nindent 12 }}
          volumeMounts:
            - {name: zone, mountPath: /run/basalt}
            - {name: service-account, mountPath: /run/service-account, readOnly: true}
      {{- end }}
      containers:
        - name: basalt
          {{- include "basalt.container" $ | nindent 10 }}
          command:
            - sh
            - -c
            - | {{- $.Files.Get "scripts/run.sh" | trim | nindent 14 }}
          workingDir: /var/lib/basalt
          # Commands such as `basalt status` read the same variables, and so need no flags.
          env:
            - name: BASALT_INSTANCE_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: BASALT_CLUSTER_NAME
              value: {{ $.Release.Name | quote }}
            - name: BASALT_TIER
              value: {{ $name | quote }}
            - name: BASALT_TIERS
              value: {{ dict $name $definition | toJson | quote }}
            {{- if hasKey $tier "degradedWrites" }}
            - name: BASALT_INIT_DEGRADED_WRITES
              value: {{ $tier.degradedWrites | quote }}
            {{- end }}
            - name: BASALT_MEMORY
              value: {{ $mebibytes }}M
            - name: BASALT_DRAIN_TIMEOUT
              value: {{ $tier.drainSeconds | int | quote }}
            # The root of the volume belongs to root, and can contain lost+found.
            - name: BASALT_DATA_DIR
              value: /var/lib/basalt/data
            - name: BASALT_LISTEN
              value: 0.0.0.0:3301
            - name: BASALT_ADVERTISE
              value: $(BASALT_INSTANCE_NAME).{{ $domain }}:3301
            - name: BASALT_PEER
              value: {{ include "basalt.seeds" $ | replace " " ":3301," }}:3301
            - name: BASALT_CLUSTER_SECRET_FILE
              value: /etc/basalt/secret/cluster.secret
            - name: BASALT_HTTP_AUTH
              value: password
            {{- if $.Values.tls.enabled }}
            - name: BASALT_TLS_CERT
              value: /etc/basalt/tls/tls.crt
            - name: BASALT_TLS_KEY
              value: /etc/basalt/tls/tls.key
            - name: BASALT_TLS_CA
              value: /etc/basalt/tls/ca.crt
            - name: BASALT_TLS_REQUIRED
              value: all
            {{- end }}
            {{- with $tier.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - {name: peer, containerPort: 3301}
            - {name: postgresql, containerPort: 4327}
            - {name: http, containerPort: 5327}
          # A draining instance refuses new clients, so the Service must drop the pod first.
          lifecycle:
            preStop:
              exec: {command: [sleep, "5"]}
          # Only readiness depends on other instances. A restart cannot restore a quorum.
          startupProbe:
            httpGet: {path: /health/live, port: http}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 900
          livenessProbe:
            httpGet: {path: /health/live, port: http}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /health/ready, port: http}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 3
          resources: {{- toYaml $resources | nindent 12 }}
          # With subPath, the files would not follow changes of their Secrets.
          volumeMounts:
            - {name: data, mountPath: /var/lib/basalt}
            - {name: zone, mountPath: /run/basalt, readOnly: true}
            - {name: secret, mountPath: /etc/basalt/secret, readOnly: true}
            {{- if $.Values.tls.enabled }}
            - {name: tls, mountPath: /etc/basalt/tls, readOnly: true}
            {{- end }}
            {{- with $tier.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - name: zone
          emptyDir: {}
        - name: secret
          secret:
            secretName: {{ include "basalt.secretName" $ | quote }}
            defaultMode: 0440
        {{- if $.Values.tls.enabled }}
        - name: tls
          secret:
            secretName: {{ include "basalt.tlsSecretName" $ | quote }}
            defaultMode: 0440
        {{- end }}
        {{- if $.Values.zoneLabel }}
        # Only the init container gets credentials for the API server.
        - name: service-account
          projected:
            sources:
              - serviceAccountToken: {path: token}
              - configMap: {name: kube-root-ca.crt}
        {{- end }}
        {{- with $tier.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $tier.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ $tier.storage.size }}
{{- end }}
