# One budget covers all regions, because a range has replicas in several of them.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .Release.Name }}
  labels:
    {{- include "latitude.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "latitude.nodeLabels" . | nindent 6 }}
