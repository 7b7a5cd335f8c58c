{{- if and .Values.httpRules.enabled (not .Values.networkPolicy.enabled) }}
  {{- fail "httpRules.enabled needs the policy controller; set networkPolicy.enabled=true" }}
{{- end }}
{{- if and (or .Values.loadBalancer.ranges .Values.loadBalancer.pools) (not .Values.loadBalancer.enabled) }}
  {{- fail "loadBalancer has ranges or pools, but is disabled; set loadBalancer.enabled=true, or remove the ranges and pools" }}
{{- end }}
{{- range $name, $value := dict "IPALLOC_RANGE" "podCIDRs" "SLEEVE_APART" "encryption.sleeveDaemonSet"
  "WEAVE_PASSWORD" "encryption.existingSecret" "DNS_CLUSTER_DOMAIN" "dns.clusterDomain" "EXPECT_NPC" "networkPolicy.enabled"
  "EXTERNAL_RANGE" "loadBalancer.ranges" "OUTSIDE_RANGE" "loadBalancer.ranges" "EXTERNAL_POOLS" "loadBalancer.pools"
  "LOAD_BALANCER_DEFAULT" "loadBalancer.default" "NETWORKS" "secondaryNetworks.enabled"
  "NETWORK_NAMESPACES" "secondaryNetworks.namespaces" "EXTRA_ARGS" "extraArgs" "CLUSTER_NAME" "cluster.name"
  "NETWORK_RANGE" "cluster.networkRange" "CLUSTER_PEERS" "cluster.peers" }}
  {{- if hasKey ($.Values.options | default dict) $name }}
    {{- fail (printf "options.%s cannot be set directly; set the value %s instead" $name $value) }}
  {{- end }}
{{- end }}

{{- range $range := .Values.loadBalancer.ranges }}
  {{- include "weave.checkRange" (list "loadBalancer.ranges" $range) }}
{{- end }}
{{- range $name, $ranges := .Values.loadBalancer.pools }}
  {{- range $ranges }}{{ include "weave.checkRange" (list (printf "loadBalancer.pools.%s" $name) .) }}{{ end }}
{{- end }}

{{- $cluster := .Values.cluster | default dict }}
{{- if or $cluster.name $cluster.networkRange $cluster.peers }}
  {{- if not (and $cluster.name $cluster.networkRange) }}
    {{- fail "a joined cluster needs both cluster.name and cluster.networkRange; set both, or remove all values of cluster" }}
  {{- end }}
  {{- if not .Values.encryption.existingSecret }}
    {{- fail "a joined cluster needs the password of the network; store it in a Secret, and set encryption.existingSecret (see docs/clusters.md)" }}
  {{- end }}
  {{- include "weave.checkNetworkRange" (list $cluster.networkRange (include "weave.podRanges" . | default "10.32.0.0/12")) }}
{{- end }}

{{- if dig "rollingUpdate" "maxSurge" 0 (.Values.updateStrategy | default dict) | toString | trimSuffix "%" | atoi }}
  {{- fail "updateStrategy.rollingUpdate.maxSurge must be 0, because a node can run only one router; set maxUnavailable instead" }}
{{- end }}

{{- /* The routers refuse a pod range that differs from the range in the cluster record. */}}
{{- with dig "data" "cluster" "" (lookup "v1" "ConfigMap" .Release.Namespace "weave-net") | fromJson | dig "range" "" }}
  {{- $ranges := include "weave.podRanges" $ | default "10.32.0.0/12" }}
  {{- if ne . $ranges }}
    {{- fail (printf "the pod range of this cluster is %s and cannot change to %s; set podCIDRs={%s}, or uninstall weave with uninstall.purge=true first (see docs/kubernetes.md)" . $ranges .) }}
  {{- end }}
{{- end }}

{{- /* Adopting an installation of kubectl replaces its ConfigMap, so the values must repeat every option. An upgrade would
keep an option that kubectl has set, but the values would no longer describe the cluster. */}}
{{- $live := lookup "v1" "ConfigMap" .Release.Namespace "weave-net-options" }}
{{- $options := include "weave.options" . | fromYaml }}
{{- $missing := list }}
{{- range $name, $value := $live.data }}
  {{- $isForeign := $.Release.IsInstall }}
  {{- range $live.metadata.managedFields }}
    {{- if and (hasPrefix "kubectl" .manager) (hasKey (dig "fieldsV1" "f:data" dict .) (print "f:" $name)) }}
      {{- $isForeign = true }}
    {{- end }}
  {{- end }}
  {{- if and $isForeign (not (hasKey $options (replace "OUTSIDE_RANGE" "EXTERNAL_RANGE" $name))) }}
    {{- $missing = append $missing (printf "%s=%s" $name $value) }}
  {{- end }}
{{- end }}
{{- if $missing }}
  {{- $problem := ternary "the installation would lose" "the values lack" .Release.IsInstall }}
  {{- fail (printf "%s these options of the ConfigMap %s/weave-net-options: %s; set the corresponding chart values (see docs/reference/helm-values.md), or remove the options from the ConfigMap" $problem .Release.Namespace (join ", " $missing)) }}
{{- end }}
