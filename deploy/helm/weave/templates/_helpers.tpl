{{/* The image of every container. */}}
{{- define "weave.image" -}}
image: {{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
{{- end }}

{{/* The fields that all pods share. The pods cannot use the pod network, which they provide. */}}
{{- define "weave.pod" -}}
automountServiceAccountToken: false
hostNetwork: true
dnsPolicy: Default
priorityClassName: {{ .Values.priorityClassName | default "system-node-critical" }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
nodeSelector: {{- toYaml .Values.nodeSelector | nindent 2 }}
{{- with .Values.affinity }}
affinity: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{/* The labels and annotations of a DaemonSet's pods. The arguments are the root, the name, and weave's annotations. */}}
{{- define "weave.podMetadata" -}}
{{- $values := (first .).Values -}}
labels: {{- merge (dict "name" (index . 1)) ($values.podLabels | default dict) | toYaml | nindent 2 }}
{{- with merge (last .) ($values.podAnnotations | default dict) }}
annotations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{/* The fields that all DaemonSet pods share. */}}
{{- define "weave.nodePod" -}}
{{ include "weave.pod" . }}
tolerations: {{- toYaml .Values.tolerations | nindent 2 }}
{{- end }}

{{- define "weave.nodeEnv" -}}
- {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
- {name: POD_NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
{{- end }}

{{/* The security context of an unprivileged container. The argument is the list of its capabilities. */}}
{{- define "weave.confined" -}}
readOnlyRootFilesystem: true
allowPrivilegeEscalation: false
capabilities: {drop: [ALL]{{ with . }}, add: [{{ join ", " . }}]{{ end }}}
seccompProfile: {type: RuntimeDefault}
seLinuxOptions: {type: spc_t}
{{- end }}

{{/* Not empty if Kubernetes sets AppArmor profiles by a field. Earlier versions have only an annotation. */}}
{{- define "weave.hasAppArmorField" -}}
{{ if semverCompare ">=1.30.0-0" .Capabilities.KubeVersion.Version }}true{{ end }}
{{- end }}

{{/* The security context of the router. docs/reference/kubernetes-permissions.md has the reason for each capability. */}}
{{- define "weave.routerContext" -}}
{{- if (.Values.router).privileged -}}
privileged: true
readOnlyRootFilesystem: true
{{- else -}}
{{ include "weave.confined" (list "NET_ADMIN" "NET_RAW" "NET_BIND_SERVICE" "SYS_ADMIN" "SYS_PTRACE" "SYS_CHROOT" "SYS_NICE" "DAC_OVERRIDE" "KILL") }}
{{- if include "weave.hasAppArmorField" . }}
appArmorProfile: {type: Unconfined}
{{- end }}
{{- end }}
{{- end }}

{{/* The security context of weave-npc and of the HTTP proxy. weave-npc can enter the proxy's network namespace only if
it has all capabilities of the proxy's container. */}}
{{- define "weave.policyContext" -}}
{{- if .Values.httpRules.enabled -}}
# SYS_ADMIN creates the proxy's network namespace; the last four capabilities confine and stop haproxy
{{ include "weave.confined" (list "NET_ADMIN" "NET_RAW" "SYS_ADMIN" "SETUID" "SETGID" "SYS_CHROOT" "KILL") }}
{{- else -}}
{{ include "weave.confined" (list "NET_ADMIN" "NET_RAW") }}
{{- end }}
{{- end }}

{{/* The proxy's container, up to its first volume mount. */}}
{{- define "weave.proxyContainer" -}}
- name: http-proxy # runs haproxy while a policy has HTTP rules
  {{- include "weave.image" . | nindent 2 }}
  command: [weave-npc, --http-proxy=only]
  envFrom:
    - configMapRef: {name: weave-net-options}
  resources: {{- toYaml .Values.resources.httpProxy | nindent 4 }}
  securityContext: {{- include "weave.policyContext" . | nindent 4 }}
  volumeMounts:
    - {name: run, mountPath: /run/weave}
{{- end }}

{{- define "weave.tokenMount" -}}
- {name: token, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
{{- end }}

{{/* The API server extends a token of exactly 3607 s, like the token that Kubernetes mounts by default. */}}
{{- define "weave.tokenVolume" -}}
- name: token # mounted only in the containers that call the API server
  projected:
    sources:
      - serviceAccountToken: {path: token, expirationSeconds: 3607}
      - configMap: {name: kube-root-ca.crt, items: [{key: ca.crt, path: ca.crt}]}
      - downwardAPI: {items: [{path: namespace, fieldRef: {fieldPath: metadata.namespace}}]}
{{- end }}

{{- define "weave.cniVolumes" -}}
{{- $bin := .Values.cni.binDir | default "/opt/cni/bin" }}
{{- $conf := .Values.cni.confDir | default "/etc/cni/net.d" -}}
- {name: cni-bin, hostPath: {path: {{ quote $bin }}, type: DirectoryOrCreate}}
- {name: cni-conf, hostPath: {path: {{ quote $conf }}, type: DirectoryOrCreate}}
{{- end }}

{{/* Not empty if the sleeve runs in its own DaemonSet. */}}
{{- define "weave.hasSleeveDaemonSet" -}}
{{- $wanted := .Values.encryption.sleeveDaemonSet -}}
{{ if ternary $wanted .Values.encryption.existingSecret (kindIs "bool" $wanted) }}true{{ end }}
{{- end }}

{{/* Not empty if a CRD is to be rendered: it is missing, or belongs to this release. The arguments are the root, and the
name of the CRD. */}}
{{- define "weave.rendersCRD" -}}
{{- $root := first . }}
{{- $live := lookup "apiextensions.k8s.io/v1" "CustomResourceDefinition" "" (last .) }}
{{- $owner := dig "metadata" "annotations" "meta.helm.sh/release-name" "" $live }}
{{- if and (dig "enabled" true ($root.Values.crds | default dict)) (or (not $live) (eq $owner $root.Release.Name)) }}true{{ end }}
{{- end }}

{{/* Deleting a CRD deletes all its objects, so neither Helm, Flux nor Argo CD may delete or prune it. */}}
{{- define "weave.crdAnnotations" -}}
helm.sh/resource-policy: keep
argocd.argoproj.io/sync-options: Prune=false,Delete=false
kustomize.toolkit.fluxcd.io/prune: disabled
{{- end }}

{{/* Not empty if the agents may edit CoreDNS: to add the stub zone, or to remove it after this upgrade disabled it. */}}
{{- define "weave.editsCoreDNS" -}}
{{- $live := lookup "v1" "ConfigMap" .Release.Namespace "weave-net-options" }}
{{- $wasEnabled := and .Release.IsUpgrade $live (ne (dig "data" "DNS_STUB_ZONE" "1" $live) "0") }}
{{- if or .Values.dns.stubZone $wasEnabled }}true{{ end }}
{{- end }}

{{/* The RBAC rule for the ConfigMaps of CoreDNS. */}}
{{- define "weave.corednsRule" -}}
- apiGroups: [""] # to edit the stub zone in CoreDNS (the names on kubeadm and EKS; k3s and AKS; RKE2)
  resources: [configmaps]
  resourceNames: [coredns, coredns-custom, rke2-coredns-rke2-coredns]
  verbs: [get, update]
{{- end }}

{{/* The pod ranges, separated by a comma. Empty for the default range, 10.32.0.0/12. */}}
{{- define "weave.podRanges" -}}
{{ join "," .Values.podCIDRs | default (ternary "" "10.42.0.0/16" (empty .Values.distribution)) }}
{{- end }}

{{/* The data of the ConfigMap weave-net-options, as YAML. An option with its default value is omitted. */}}
{{- define "weave.options" -}}
{{- $values := .Values }}
{{- $cluster := $values.cluster | default dict }}
{{- $pools := list }}
{{- range $name, $ranges := $values.loadBalancer.pools }}
  {{- $pools = append $pools (printf "%s=%s" $name (join "," $ranges)) }}
{{- end }}
{{- $arguments := list }}
{{- range $values.bgp.peers }}
  {{- $port := ternary (printf ",port=%d" (int64 .port)) "" (hasKey . "port") }}
  {{- $arguments = append $arguments (printf "--bgp=%s,as=%d%s" .address (int64 .as) $port) }}
{{- end }}
{{- if $values.bgp.peers }}
  {{- $arguments = append $arguments (printf "--bgp-as=%d" (int64 $values.bgp.as)) }}
{{- end }}
{{- range $values.extraArgs }}
  {{- $arguments = append $arguments (replace "'" "'\\''" . | squote) }}
{{- end }}
{{- $derived := dict
  "IPALLOC_RANGE" (include "weave.podRanges" .)
  "CLUSTER_NAME" $cluster.name
  "NETWORK_RANGE" $cluster.networkRange
  "CLUSTER_PEERS" (join "," $cluster.peers)
  "SLEEVE_APART" (ternary "" "1" (empty (include "weave.hasSleeveDaemonSet" .)))
  "DNS_STUB_ZONE" (ternary "" "0" $values.dns.stubZone)
  "DNS_CLUSTER_DOMAIN" $values.dns.clusterDomain
  "EXPECT_NPC" (ternary "" "0" $values.networkPolicy.enabled)
  "EXTERNAL_RANGE" (join "," $values.loadBalancer.ranges)
  "EXTERNAL_POOLS" (join "; " $pools)
  "LOAD_BALANCER_DEFAULT" (ternary "" "0" $values.loadBalancer.default)
  "NETWORKS" (ternary "" "0" $values.secondaryNetworks.enabled)
  "NETWORK_NAMESPACES" (join "," $values.secondaryNetworks.namespaces)
  "EXTRA_ARGS" (join " " $arguments) }}
{{- $options := dict }}
{{- range $name, $value := $values.options }}
  {{- $_ := set $options $name (kindIs "string" $value | ternary $value (int64 $value) | toString) }}
{{- end }}
{{- range $name, $value := $derived }}
  {{- if $value }}{{ $_ := set $options $name $value }}{{ end }}
{{- end }}
{{- toYaml $options }}
{{- end }}
