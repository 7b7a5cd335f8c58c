{{- $policy := .Values.networkPolicy.enabled }}
{{- $k3s := hasPrefix "/var/lib/rancher/k3s/data/" (.Values.cni.binDir | default "") }}
{{- $secret := .Values.encryption.existingSecret | default "weave-password" }}
{{- $options := include "weave.options" . }}
{{- $annotations := dict }}
{{- if fromYaml $options }}{{/* The checksum restarts the pods when an option changes. */}}
  {{- $_ := set $annotations "weave.network/options-checksum" (sha256sum $options) }}
{{- end }}
{{- if not (or (.Values.router).privileged (include "weave.hasAppArmorField" .)) }}
  {{- $_ := set $annotations "container.apparmor.security.beta.kubernetes.io/weave" "unconfined" }}
{{- end -}}
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: weave-net
  namespace: {{ .Release.Namespace }}
  labels: {name: weave-net}
spec:
  selector:
    matchLabels: {name: weave-net}
  {{- with .Values.updateStrategy }}
  updateStrategy: {{- toYaml . | nindent 4 }}
  {{- end }}
  minReadySeconds: 5
  template:
    metadata: {{- include "weave.podMetadata" (list . "weave-net" $annotations) | nindent 6 }}
    spec:
      serviceAccountName: weave-net
      hostPID: true # some runtimes name a pod's network namespace /proc/NUMBER/ns/net
      terminationGracePeriodSeconds: 15
      {{- include "weave.nodePod" . | nindent 6 }}
      initContainers:
        - name: prepare-kernel
          {{- include "weave.image" . | nindent 10 }}
          command:
            - sh
            - -c
            - |
              for module in br_netfilter vxlan tun nf_tables nf_conntrack; do
                  modprobe -q "$module" || true # it may be built in
              done
              for switch in ipv4/ip_forward bridge/bridge-nf-call-iptables bridge/bridge-nf-call-ip6tables; do
                  [ "$(cat "/proc/sys/net/$switch")" = 1 ] || echo 1 > "/proc/sys/net/$switch" || {
                      echo "cannot set net/$switch, which pods and policy need; does this kernel have br_netfilter?" >&2
                      exit 1
                  }
              done
          resources: {{- toYaml .Values.resources.agent | nindent 12 }}
          securityContext: {privileged: true, readOnlyRootFilesystem: true}
          volumeMounts:
            - {name: modules, mountPath: /lib/modules, readOnly: true}
        {{- if not $policy }}
        - name: remove-policy # the rules of an earlier policy controller would block every new pod
          {{- include "weave.image" . | nindent 10 }}
          command: [weave-npc, --wipe]
          envFrom:
            - configMapRef: {name: weave-net-options}
          resources: {{- toYaml .Values.resources.policyController | nindent 12 }}
          securityContext: {{- include "weave.confined" (list "NET_ADMIN") | nindent 12 }}
          volumeMounts:
            - {name: run, mountPath: /run/weave}
        {{- end }}
      containers:
        - name: weave
          {{- include "weave.image" . | nindent 10 }}
          command: [weave-kube, router, --secret-file=/etc/weave/secret/password{{ if .Values.encryption.existingSecret }}, --require-secret{{ end }}]
          workingDir: /tmp # writable, for commands such as `weave check`
          envFrom:
            - configMapRef: {name: weave-net-options}
          env:
            {{- include "weave.nodeEnv" . | nindent 12 }}
            - {name: PLUGIN_MOUNT_NAMESPACE, value: /proc/1/ns/mnt} # other CNI plugins see the node's files
          ports:
            - {name: metrics, containerPort: 6780}
          startupProbe: # the first nodes wait for each other, and for the API server
            httpGet: {host: 127.0.0.1, port: 6782, path: /status}
            periodSeconds: 2
            failureThreshold: 43200
          readinessProbe:
            httpGet: {host: 127.0.0.1, port: 6782, path: /status}
            periodSeconds: 5
            timeoutSeconds: 5
          livenessProbe:
            httpGet: {host: 127.0.0.1, port: 6782, path: /status}
            periodSeconds: 20
            timeoutSeconds: 10
            failureThreshold: 6
          resources: {{- toYaml .Values.resources.router | nindent 12 }}
          securityContext: {{- include "weave.routerContext" . | nindent 12 }}
          volumeMounts:
            - {name: state, mountPath: /var/lib/weave}
            - {name: run, mountPath: /run/weave}
            - {name: netns, mountPath: /run/netns, mountPropagation: HostToContainer}
            - {name: secret, mountPath: /etc/weave/secret, readOnly: true}
            - {name: options, mountPath: /etc/weave/options, readOnly: true}
            {{- if $policy }}
            - {name: cni-conf, mountPath: /etc/cni/net.d}
            {{- end }}
            - {name: tun, mountPath: /dev/net}
            - {name: xtables-lock, mountPath: /run/xtables.lock}
            - {name: tmp, mountPath: /tmp}
            {{- include "weave.tokenMount" . | nindent 12 }}
        - name: agent
          {{- include "weave.image" . | nindent 10 }}
          command: [weave-kube, agent]
          envFrom:
            - configMapRef: {name: weave-net-options}
          env:
            {{- include "weave.nodeEnv" . | nindent 12 }}
            {{- if .Values.hooks.enabled }}
            - {name: UNINSTALL_HOOK, value: "1"} # a Helm hook removes the stub zone
            {{- end }}
          readinessProbe:
            exec: {command: [test, -e, /run/weave/agent-ready]}
            periodSeconds: 3
            timeoutSeconds: 10 # on a busy node it takes seconds to start a process in a container
          livenessProbe: # the agent updates this file every 10 s, also while the API server is down
            exec: {command: [sh, -c, 'find /run/weave/agent-alive -mmin -2 | grep -q .']}
            periodSeconds: 60
            timeoutSeconds: 20
          resources: {{- toYaml .Values.resources.agent | nindent 12 }}
          securityContext: # the CNI directories may belong to another user
            {{- include "weave.confined" (list "DAC_OVERRIDE") | nindent 12 }}
          volumeMounts:
            - {name: state, mountPath: /var/lib/weave}
            - {name: run, mountPath: /run/weave}
            - {name: cni-bin, mountPath: /opt/cni/bin}
            - {name: cni-conf, mountPath: /etc/cni/net.d}
            {{- if .Values.secondaryNetworks.enabled }}
            - {name: cni-networks, mountPath: /etc/cni/multus/net.d, readOnly: true}
            {{- end }}
            {{- if $k3s }}
            - {name: k3s-data, mountPath: /var/lib/rancher/k3s/data, readOnly: true} # portmap is a link into this directory
            {{- end }}
            {{- include "weave.tokenMount" . | nindent 12 }}
        {{- if $policy }}
        - name: weave-npc
          {{- include "weave.image" . | nindent 10 }}
          # The port serves only metrics and readiness.
          command: [weave-npc, --http-proxy={{ ternary "apart" "off" .Values.httpRules.enabled }}, --metrics-addr, "0.0.0.0:6781"]
          ports:
            - {name: npc-metrics, containerPort: 6781}
          envFrom:
            - configMapRef: {name: weave-net-options}
          env:
            {{- include "weave.nodeEnv" . | nindent 12 }}
          readinessProbe:
            httpGet: {host: 127.0.0.1, port: 6781, path: /ready}
            periodSeconds: 3
            timeoutSeconds: 5
          livenessProbe:
            httpGet: {host: 127.0.0.1, port: 6781, path: /live}
            periodSeconds: 20
            timeoutSeconds: 10
            failureThreshold: 6
          resources: {{- toYaml .Values.resources.policyController | nindent 12 }}
          securityContext: {{- include "weave.policyContext" . | nindent 12 }}
          volumeMounts:
            - {name: run, mountPath: /run/weave}
            {{- include "weave.tokenMount" . | nindent 12 }}
        {{- end }}
        {{- if and .Values.httpRules.enabled (not .Values.httpRules.proxyDaemonSet) }}
        {{- include "weave.proxyContainer" . | nindent 8 }}
        {{- end }}
      volumes:
        - {name: state, hostPath: {path: /var/lib/weave, type: DirectoryOrCreate}}
        - {name: run, hostPath: {path: /run/weave, type: DirectoryOrCreate}}
        - {name: netns, hostPath: {path: /run/netns, type: DirectoryOrCreate}}
        {{- include "weave.cniVolumes" . | nindent 8 }}
        {{- if .Values.secondaryNetworks.enabled }}
        - {name: cni-networks, hostPath: {path: /etc/cni/multus/net.d, type: DirectoryOrCreate}}
        {{- end }}
        {{- if $k3s }}
        - {name: k3s-data, hostPath: {path: /var/lib/rancher/k3s/data}}
        {{- end }}
        - {name: modules, hostPath: {path: /lib/modules}}
        - {name: tun, hostPath: {path: /dev/net, type: DirectoryOrCreate}}
        - {name: xtables-lock, hostPath: {path: /run/xtables.lock, type: FileOrCreate}} # for hosts with iptables-legacy
        - {name: tmp, emptyDir: {}}
        {{- include "weave.tokenVolume" . | nindent 8 }}
        # The kubelet caches a ConfigMap that is only used in envFrom for a few minutes. Mounting it lets the kubelet
        # restart the containers while the API server is down.
        - {name: options, configMap: {name: weave-net-options}}
        - name: secret # the keys `password` and, during a password rotation, `accept`
          secret: {secretName: {{ quote $secret }}, optional: {{ empty .Values.encryption.existingSecret }}, defaultMode: 0400}
