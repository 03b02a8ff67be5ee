{{- define "latitude.initPod" -}}
metadata:
  labels:
    {{- include "latitude.labels" . | nindent 4 }}
    app.kubernetes.io/component: init
spec:
  {{- include "latitude.pod" . | nindent 2 }}
  restartPolicy: OnFailure
  containers:
    - name: init
      {{- include "latitude.container" . | nindent 6 }}
      args:
        - init
        - --to={{ include "latitude.join" . | splitList "," | first }}
        - --wait=10m
        - --ca=/certs/ca.crt
        - --cert=/certs/tls.crt
        - --key=/certs/tls.key
      resources:
        requests: { cpu: 50m, memory: 128Mi }
        limits: { memory: 128Mi }
      volumeMounts:
        - { name: certs, mountPath: /certs, readOnly: true }
  volumes:
    - name: certs
      secret:
        secretName: {{ include "latitude.rootSecret" . }}
        defaultMode: 288 # 0440
{{- end }}
{{- $pod := include "latitude.initPod" . -}}
# This is not a hook: `helm install --wait` runs hooks after the pods are ready, and they are not ready before `init`.
apiVersion: batch/v1
kind: Job
metadata:
  # A Job's pod is immutable, so a changed pod needs a new name. A second `init` changes nothing, also if its
  # node has lost its disk.
  name: {{ .Release.Name }}-init-{{ sha256sum $pod | trunc 6 }}
  labels:
    {{- include "latitude.labels" . | nindent 4 }}
spec:
  backoffLimit: 100
  template:
    {{- $pod | nindent 4 }}
