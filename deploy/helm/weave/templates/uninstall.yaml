{{- define "weave.uninstallMetadata" -}}
name: weave-uninstall
labels: {name: weave-uninstall}
annotations:
  helm.sh/hook: post-delete
  helm.sh/hook-weight: {{ quote . }}
  helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
{{- end }}

{{- /* Helm deletes the ConfigMap before it runs the hooks, so the options are repeated as variables. */}}
{{- define "weave.uninstallEnv" -}}
envFrom:
  - configMapRef: {name: weave-net-options, optional: true}
env:
  {{- include "weave.nodeEnv" . | nindent 2 }}
  {{- range $name, $value := include "weave.options" . | fromYaml }}
  - {name: {{ quote $name }}, value: {{ quote $value }}}
  {{- end }}
{{- end }}

{{- /* kubectl and Kustomize would apply hooks like other objects. `lookup` finds nothing when the chart is only rendered. */}}
{{- if and .Values.hooks.enabled (or .Values.uninstall.render (lookup "v1" "Namespace" "" "kube-system")) }}
{{- $namespace := .Release.Namespace }}
{{- $purge := .Values.uninstall.purge }}
{{- $balancer := .Values.loadBalancer.enabled }}
{{- $roleNamespaces := list $namespace }}
{{- if .Values.dns.stubZone }}{{ $roleNamespaces = append $roleNamespaces "kube-system" | uniq }}{{ end -}}
apiVersion: v1
kind: ServiceAccount
metadata:
  namespace: {{ $namespace }}
  {{- include "weave.uninstallMetadata" 0 | nindent 2 }}
{{- range $roleNamespaces }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  namespace: {{ . }}
  {{- include "weave.uninstallMetadata" 0 | nindent 2 }}
rules:
  {{- if eq . $namespace }}
  - apiGroups: [apps] # to check that weave-net is deleted, and that every node is cleaned up
    resources: [daemonsets]
    resourceNames: [weave-net, weave-uninstall]
    verbs: [get]
  {{- if $balancer }}
  - apiGroups: [""]
    resources: [configmaps]
    resourceNames: [weave-load-balancers]
    verbs: [get]
  {{- end }}
  {{- if $purge }}
  - apiGroups: [""]
    resources: [configmaps]
    resourceNames: [weave-net, weave-load-balancers]
    verbs: [delete]
  {{- end }}
  {{- end }}
  {{- if and $.Values.dns.stubZone (eq . "kube-system") }}
  {{- include "weave.corednsRule" $ | nindent 2 }}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  namespace: {{ . }}
  {{- include "weave.uninstallMetadata" 0 | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: weave-uninstall}
subjects:
  - {kind: ServiceAccount, name: weave-uninstall, namespace: {{ $namespace }}}
{{- end }}
{{- if $balancer }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  {{- include "weave.uninstallMetadata" 0 | nindent 2 }}
rules:
  - apiGroups: [""]
    resources: [services]
    verbs: [get]
  - apiGroups: [""] # to remove the external IPs
    resources: [services/status]
    verbs: [patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  {{- include "weave.uninstallMetadata" 0 | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: weave-uninstall}
subjects:
  - {kind: ServiceAccount, name: weave-uninstall, namespace: {{ $namespace }}}
{{- end }}
---
# A pod of this DaemonSet becomes Ready when its node is cleaned up.
apiVersion: apps/v1
kind: DaemonSet
metadata:
  namespace: {{ $namespace }}
  {{- include "weave.uninstallMetadata" 1 | nindent 2 }}
spec:
  selector:
    matchLabels: {name: weave-uninstall, component: node}
  template:
    metadata:
      labels: {name: weave-uninstall, component: node}
    spec:
      serviceAccountName: weave-uninstall
      hostPID: {{ $purge }}
      terminationGracePeriodSeconds: 1
      {{- include "weave.nodePod" . | nindent 6 }}
      initContainers:
        - name: uninstall
          {{- include "weave.image" . | nindent 10 }}
          command: [weave-kube, uninstall-node{{ if $purge }}, --purge{{ end }}]
          {{- include "weave.uninstallEnv" . | nindent 10 }}
          resources: {{- toYaml .Values.resources.agent | nindent 12 }}
          securityContext: {privileged: true, readOnlyRootFilesystem: true}
          volumeMounts:
            {{- if $purge }}
            - {name: state, mountPath: /var/lib/weave}
            - {name: run, mountPath: /run/weave}
            - {name: netns, mountPath: /run/netns, mountPropagation: HostToContainer}
            - {name: cni-bin, mountPath: /opt/cni/bin}
            {{- end }}
            - {name: cni-conf, mountPath: /etc/cni/net.d}
            - {name: xtables-lock, mountPath: /run/xtables.lock}
            {{- include "weave.tokenMount" . | nindent 12 }}
      containers:
        - name: done
          {{- include "weave.image" . | nindent 10 }}
          command: [sleep, infinity]
          resources: {{- toYaml .Values.resources.agent | nindent 12 }}
          securityContext: {{- include "weave.confined" list | nindent 12 }}
      volumes:
        {{- if $purge }}
        - {name: state, hostPath: {path: /var/lib/weave, type: DirectoryOrCreate}}
        - {name: run, hostPath: {path: /run/weave, type: DirectoryOrCreate}}
        - {name: netns, hostPath: {path: /run/netns, type: DirectoryOrCreate}}
        {{- end }}
        {{- include "weave.cniVolumes" . | nindent 8 }}
        - {name: xtables-lock, hostPath: {path: /run/xtables.lock, type: FileOrCreate}}
        {{- include "weave.tokenVolume" . | nindent 8 }}
---
# This Job waits for the nodes, then removes weave's entries from Kubernetes objects.
apiVersion: batch/v1
kind: Job
metadata:
  namespace: {{ $namespace }}
  {{- include "weave.uninstallMetadata" 2 | nindent 2 }}
spec:
  backoffLimit: 0
  template:
    metadata:
      labels: {name: weave-uninstall, component: cluster}
    spec:
      serviceAccountName: weave-uninstall
      restartPolicy: Never
      {{- include "weave.pod" . | nindent 6 }}
      tolerations:
        - {effect: NoSchedule, operator: Exists}
        - {key: node.kubernetes.io/not-ready, operator: Exists}
        - {key: CriticalAddonsOnly, operator: Exists}
        # The Job must run on a live node. This entry matches no taint, and replaces the default toleration of `unreachable`.
        - {key: node.kubernetes.io/unreachable, effect: NoExecute, value: never}
        {{- range .Values.tolerations }}
        {{- if .key }}
        - {{ toJson . }}
        {{- end }}
        {{- end }}
      containers:
        - name: uninstall
          {{- include "weave.image" . | nindent 10 }}
          command: [weave-kube, uninstall{{ if $balancer }}, --external-ips{{ end }}{{ if $purge }}, --purge{{ end }}]
          {{- include "weave.uninstallEnv" . | nindent 10 }}
          resources: {{- toYaml .Values.resources.agent | nindent 12 }}
          securityContext: {{- include "weave.confined" list | nindent 12 }}
          volumeMounts:
            {{- include "weave.tokenMount" . | nindent 12 }}
      volumes:
        {{- include "weave.tokenVolume" . | nindent 8 }}
{{- end }}
