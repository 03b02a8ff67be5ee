{{/* The DNS suffix of the Services. */}}
{{- define "latitude.domain" -}}
{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/*
The addresses for --join: the first three nodes of each region. A node that has lost its disk then finds another node
in the list, even if there is only one region.
*/}}
{{- define "latitude.join" -}}
{{- $addresses := list }}
{{- range $region := .Values.regions }}
{{- range until (int (min 3 $region.nodes)) }}
{{- $pod := printf "%s-%s-%d" $.Release.Name $region.name . }}
{{- $addresses = append $addresses (printf "%s.%s.%s:7400" $pod $.Release.Name (include "latitude.domain" $)) }}
{{- end }}
{{- end }}
{{- join "," $addresses }}
{{- end }}

{{- define "latitude.nodeSecret" -}}
{{ .Values.certificates.nodeSecret | default (printf "%s-node" .Release.Name) }}
{{- end }}

{{- define "latitude.rootSecret" -}}
{{ .Values.certificates.rootSecret | default (printf "%s-root" .Release.Name) }}
{{- end }}

{{- define "latitude.labels" -}}
app.kubernetes.io/name: latitude
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* Selects the nodes of all regions, but not the init Job's pod. */}}
{{- define "latitude.nodeLabels" -}}
{{ include "latitude.labels" . }}
app.kubernetes.io/component: node
{{- end }}

{{/* The fields that all pods share. They meet the Pod Security Standard `restricted`. */}}
{{- define "latitude.pod" -}}
automountServiceAccountToken: false
# Service links would add variables that start with LATITUDE_, which is the prefix of the settings.
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- with .Values.tolerations }}
tolerations: {{ toJson . }}
{{- end }}
{{- end }}

{{/* The fields that all containers share. */}}
{{- define "latitude.container" -}}
{{- $repository := required "set image.repository to the image in your registry" .Values.image.repository -}}
image: "{{ $repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
{{- end }}
