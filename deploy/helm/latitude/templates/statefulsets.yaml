{{- range .Values.regions }}
{{- $name := printf "%s-%s" $.Release.Name .name }}
{{- /* Kubernetes accepts a longer name, but then cannot create the pods: it appends a hash for one of their labels. */}}
{{- if gt (len $name) 52 }}
{{- fail (printf "the name %s has more than 52 characters; choose a shorter release name" $name) }}
{{- end }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels:
    {{- include "latitude.nodeLabels" $ | nindent 4 }}
spec:
  serviceName: {{ $.Release.Name }}
  replicas: {{ .nodes }}
  # No node is ready before `init`, and `init` needs the nodes to run.
  podManagementPolicy: Parallel
  # Rolling updates would restart a node in every region at once. They ignore the disruption budget.
  updateStrategy: { type: OnDelete }
  selector:
    matchLabels:
      {{- include "latitude.nodeLabels" $ | nindent 6 }}
      latitude/region: {{ quote .name }}
  template:
    metadata:
      labels:
        {{- include "latitude.nodeLabels" $ | nindent 8 }}
        latitude/region: {{ quote .name }}
    spec:
      {{- include "latitude.pod" $ | nindent 6 }}
      terminationGracePeriodSeconds: 30
      {{- if $.Values.regionLabel }}
      nodeSelector:
        {{ $.Values.regionLabel }}: {{ quote .name }}
      {{- end }}
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              {{- include "latitude.nodeLabels" $ | nindent 14 }}
      containers:
        - name: latitude
          {{- include "latitude.container" $ | nindent 10 }}
          args:
            - start
            - --region={{ .name }}
            - --store=/var/lib/latitude
            - --certs=/certs
            - --listen={{ if $.Values.ipv6 }}[::]{{ else }}0.0.0.0{{ end }}:7400
            - --advertise=$(POD_NAME).{{ $.Release.Name }}.{{ include "latitude.domain" $ }}:7400
            - --join={{ include "latitude.join" $ }}
            {{- range $.Values.extraArgs }}
            - {{ quote . }}
            {{- end }}
          env:
            - name: POD_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            # A pod never starts without its volume, so an empty one is a new disk. Release 0.6.0 would reject the flag.
            - name: LATITUDE_REPLACE_STORE
              value: "true"
          ports:
            - { name: grpc, containerPort: 7400 }
          # The kubelet's gRPC probes do not support TLS. Its HTTPS probes do, and these paths need no login.
          startupProbe:
            httpGet: { scheme: HTTPS, port: grpc, path: /healthz }
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 120
          livenessProbe:
            httpGet: { scheme: HTTPS, port: grpc, path: /healthz }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # A region that is cut off still serves causal requests, so it must keep its endpoints.
          # So must a region whose disks are full: it serves reads and deletes, and forwards other writes.
          readinessProbe:
            httpGet: { scheme: HTTPS, port: grpc, path: "/readyz?level=causal&writes=false" }
            periodSeconds: 5
            timeoutSeconds: 5
          resources: {{ toJson $.Values.resources }}
          volumeMounts:
            - { name: store, mountPath: /var/lib/latitude }
            - { name: certs, mountPath: /certs, readOnly: true }
      volumes:
        - name: certs
          secret:
            secretName: {{ include "latitude.nodeSecret" $ }}
            defaultMode: 288 # 0440
  volumeClaimTemplates:
    - metadata: { name: store }
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $.Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: { storage: {{ quote $.Values.storage.size }} }
{{- end }}
