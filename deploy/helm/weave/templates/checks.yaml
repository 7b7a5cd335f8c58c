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
  "NETWORK_NAMESPACES" "secondaryNetworks.namespaces" "EXTRA_ARGS" "extraArgs" }}
  {{- if hasKey ($.Values.options | default dict) $name }}
    {{- fail (printf "options.%s cannot be set directly; set the value %s instead" $name $value) }}
  {{- end }}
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
