# Gives each node a DNS name.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  labels:
    {{- include "latitude.labels" . | nindent 4 }}
spec:
  clusterIP: None
  # Nodes must find each other before they are ready.
  publishNotReadyAddresses: true
  selector:
    {{- include "latitude.nodeLabels" . | nindent 4 }}
  ports:
    - { name: grpc, port: 7400, targetPort: grpc }
{{- range .Values.regions }}
---
# The ready nodes of one region, for its clients.
apiVersion: v1
kind: Service
metadata:
  name: {{ $.Release.Name }}-{{ .name }}
  labels:
    {{- include "latitude.labels" $ | nindent 4 }}
spec:
  selector:
    {{- include "latitude.nodeLabels" $ | nindent 4 }}
    latitude/region: {{ quote .name }}
  ports:
    - { name: grpc, port: 7400, targetPort: grpc }
{{- end }}
