{{/* Helm has no functions for IP addresses. These templates compare addresses as strings of binary digits. */}}

{{/* An address as 32 or 128 binary digits. The arguments are the name of the value, and the address. */}}
{{- define "weave.bits" -}}
{{- $address := last . }}
{{- $isIPv6 := contains ":" $address }}
{{- $halves := list }}
{{- range splitList "::" $address }}
  {{- $half := "" }}
  {{- range splitList (ternary ":" "." $isIPv6) . | compact }}
    {{- $half = print $half (ternary (printf "%016b" (int64 (print "0x" .))) (printf "%08b" (atoi .)) $isIPv6) }}
  {{- end }}
  {{- $halves = append $halves $half }}
{{- end }}
{{- $bits := join (repeat (int (max 0 (sub 128 (len (join "" $halves))))) "0") $halves }}
{{- if ne (len $bits) (ternary 128 32 $isIPv6) }}
  {{- fail (printf "%s: %s is not an IP address" (first .) $address) }}
{{- end }}
{{- $bits }}
{{- end }}

{{/* The network bits of a CIDR. The arguments are the name of the value, and the CIDR. */}}
{{- define "weave.prefix" -}}
{{- $parts := splitList "/" (last .) }}
{{- $bits := include "weave.bits" (list (first .) (first $parts)) }}
{{- $length := atoi (last $parts) }}
{{- if gt $length (len $bits) }}
  {{- fail (printf "%s: %s is not a CIDR; the prefix length is at most %d" (first .) (last .) (len $bits)) }}
{{- end }}
{{- trunc $length $bits }}
{{- end }}

{{/* Refuse an invalid range of external IPs. The arguments are the name of the value, and the range. */}}
{{- define "weave.checkRange" -}}
{{- if contains "/" (last .) }}
  {{- $_ := include "weave.prefix" . }}
{{- else }}
  {{- $ends := splitList "-" (last .) }}
  {{- if gt (include "weave.bits" (list (first .) (first $ends))) (include "weave.bits" (list (first .) (last $ends))) }}
    {{- fail (printf "%s: the range %s is reversed; write %s-%s" (first .) (last .) (last $ends) (first $ends)) }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Refuse a network range with which no router would start. The arguments are the network ranges, and the pod ranges. */}}
{{- define "weave.checkNetworkRange" -}}
{{- $podRanges := splitList "," (last .) }}
{{- range $network := splitList "," (first .) }}
  {{- $outer := include "weave.prefix" (list "cluster.networkRange" $network) }}
  {{- range $pods := $podRanges }}
    {{- $inner := include "weave.prefix" (list "podCIDRs" $pods) }}
    {{- if and (eq (contains ":" $pods) (contains ":" $network)) (or (eq $outer $inner) (not (hasPrefix $outer $inner))) }}
      {{- fail (printf "cluster.networkRange %s must contain the pod range %s and have room for other clusters; use a larger range, the same in all clusters" $network $pods) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}
