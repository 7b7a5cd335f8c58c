{{- if and .Values.httpRules.enabled .Values.httpRules.proxyDaemonSet -}}
# Runs the proxy for HTTP rules (docs/policy-http.md) in a separate pod, so that its connections survive restarts and upgrades
# of weave-net. This pod takes over when the node's weave-net pod next restarts. Updating this DaemonSet does not replace
# its pods. To upgrade haproxy, delete the pods:
#
#   kubectl -n {{ .Release.Namespace }} delete pods -l name=weave-http-proxy
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: weave-http-proxy
  namespace: {{ .Release.Namespace }}
  labels: {name: weave-http-proxy}
spec:
  selector:
    matchLabels: {name: weave-http-proxy}
  updateStrategy:
    type: OnDelete
  template:
    metadata: {{- include "weave.podMetadata" (list . "weave-http-proxy" dict) | nindent 6 }}
    spec:
      hostPID: true # weave-npc finds the proxy by its pid
      terminationGracePeriodSeconds: 5
      {{- include "weave.nodePod" . | nindent 6 }}
      containers:
        {{- include "weave.proxyContainer" . | nindent 8 }}
            - {name: options, mountPath: /etc/weave/options, readOnly: true}
      volumes:
        - {name: run, hostPath: {path: /run/weave, type: DirectoryOrCreate}}
        - {name: options, configMap: {name: weave-net-options}} # allows restarts while the API server is down
{{- end }}
