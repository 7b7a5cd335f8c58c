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

{{- /* Adopting an installation of kubectl replaces its ConfigMap, so the values must repeat every option. */}}
{{- $live := lookup "v1" "ConfigMap" .Release.Namespace "weave-net-options" }}
{{- if and $live .Release.IsInstall }}
  {{- $options := include "weave.options" . | fromYaml }}
  {{- $lost := list }}
  {{- range $name, $value := $live.data }}
    {{- if not (hasKey $options (replace "OUTSIDE_RANGE" "EXTERNAL_RANGE" $name)) }}
      {{- $lost = append $lost (printf "%s=%s" $name $value) }}
    {{- end }}
  {{- end }}
  {{- if $lost }}
    {{- fail (printf "the installation would lose these options of the ConfigMap %s/weave-net-options: %s; set the corresponding chart values (see docs/kubernetes.md), or remove the options from the ConfigMap" .Release.Namespace (join ", " $lost)) }}
  {{- end }}
{{- end }}
