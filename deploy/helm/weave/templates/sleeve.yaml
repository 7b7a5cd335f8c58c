{{- if include "weave.hasSleeveDaemonSet" . -}}
# Runs each node's sleeve tunnel in a separate pod, so that restarting the router does not interrupt its traffic.
# The pods are not replaced automatically (OnDelete). Delete them when the router reports a version mismatch:
#
#   kubectl -n {{ .Release.Namespace }} delete pods -l name=weave-sleeve
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: weave-sleeve
  namespace: {{ .Release.Namespace }}
  labels: {name: weave-sleeve}
spec:
  selector:
    matchLabels: {name: weave-sleeve}
  updateStrategy:
    type: OnDelete
  template:
    metadata: {{- include "weave.podMetadata" (list . "weave-sleeve" dict) | nindent 6 }}
    spec:
      terminationGracePeriodSeconds: 5
      {{- include "weave.nodePod" . | nindent 6 }}
      containers:
        - name: sleeve
          {{- include "weave.image" . | nindent 10 }}
          command: [weave-sleeve]
          envFrom:
            - configMapRef: {name: weave-net-options}
          resources: {{- toYaml .Values.resources.sleeve | nindent 12 }}
          securityContext: {{- include "weave.confined" (list "NET_ADMIN" "NET_RAW" "SYS_NICE") | nindent 12 }}
          volumeMounts:
            - {name: tun, mountPath: /dev/net}
            - {name: run, mountPath: /run/weave}
            - {name: options, mountPath: /etc/weave/options, readOnly: true}
      volumes:
        - {name: tun, hostPath: {path: /dev/net, type: DirectoryOrCreate}}
        - {name: run, hostPath: {path: /run/weave, type: DirectoryOrCreate}}
        - {name: options, configMap: {name: weave-net-options}} # allows restarts while the API server is down
{{- end }}
