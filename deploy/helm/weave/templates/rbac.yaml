{{- $policy := .Values.networkPolicy.enabled }}
{{- $balancer := .Values.loadBalancer.enabled }}
{{- $networks := .Values.secondaryNetworks.enabled }}
{{- $stubZone := .Values.dns.stubZone }}
{{- $editsCoreDNS := include "weave.editsCoreDNS" . }}
{{- $besideCoreDNS := eq .Release.Namespace "kube-system" -}}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: weave-net
  namespace: {{ .Release.Namespace }}
  labels: {name: weave-net}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: weave-net
  labels: {name: weave-net}
rules:
  - apiGroups: [""]
    resources: [pods, namespaces]
    verbs: [list, watch]
  - apiGroups: [""]
    resources: [nodes]
    verbs: [get, list, watch]
  - apiGroups: [""] # to set the NetworkUnavailable condition
    resources: [nodes/status]
    verbs: [patch]
  - apiGroups: [""] # for DNS, LoadBalancer services (EXTERNAL_RANGE) and toServices in policies
    resources: [services]
    verbs: [{{ if $balancer }}get, {{ end }}list, watch]
  {{- if or $policy $balancer .Values.dns.clusterDomain }}
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices]
    verbs: [list, watch]
  {{- end }}
  {{- if $balancer }}
  - apiGroups: [""] # to publish external IPs
    resources: [services/status]
    verbs: [patch]
  {{- end }}
  {{- if $policy }}
  - apiGroups: [networking.k8s.io]
    resources: [networkpolicies]
    verbs: [list, watch]
  - apiGroups: [policy.networking.k8s.io]
    resources: [clusternetworkpolicies]
    verbs: [list, watch]
  - apiGroups: [cilium.io]
    resources: [ciliumnetworkpolicies, ciliumclusterwidenetworkpolicies]
    verbs: [list, watch]
  {{- end }}
  {{- if $networks }}
  - apiGroups: [k8s.cni.cncf.io] # secondary networks
    resources: [network-attachment-definitions]
    verbs: [list, watch]
  - apiGroups: [""] # to set the network-status annotation
    resources: [pods/status]
    verbs: [patch]
  {{- if not .Values.hooks.enabled }}
  - apiGroups: [apiextensions.k8s.io] # to create the NetworkAttachmentDefinition CRD if it is missing
    resources: [customresourcedefinitions]
    verbs: [create]
  {{- end }}
  {{- end }}
  {{- if or $policy $balancer }}
  - apiGroups: [""] # to report policy errors and external IP allocations
    resources: [events]
    verbs: [create]
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: weave-net
  labels: {name: weave-net}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: weave-net}
subjects:
  - {kind: ServiceAccount, name: weave-net, namespace: {{ .Release.Namespace }}}
---
# The first node creates the ConfigMap weave-net, which records the peers. Do not delete it while nodes run.
{{- if $balancer }}
# The ConfigMap weave-load-balancers records the external IPs of services.
{{- end }}
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: weave-net
  namespace: {{ .Release.Namespace }}
  labels: {name: weave-net}
rules:
  - apiGroups: [""]
    resources: [configmaps]
    resourceNames: [weave-net{{ if $balancer }}, weave-load-balancers{{ end }}]
    verbs: [get, update]
  {{- if and $editsCoreDNS $besideCoreDNS }}
  {{- include "weave.corednsRule" . | nindent 2 }}
  {{- end }}
  {{- if and $stubZone (not .Values.hooks.enabled) }}
  - apiGroups: [apps] # to distinguish an uninstall, which removes the stub zone, from a restart
    resources: [daemonsets]
    resourceNames: [weave-net]
    verbs: [get]
  {{- end }}
  - apiGroups: [""]
    resources: [configmaps]
    verbs: [create]
  {{- if and $stubZone $besideCoreDNS (not .Values.hooks.enabled) }}
  # to create the account weave-net-cleanup, which removes the stub zone after the account weave-net is deleted;
  # RBAC lets weave-net grant only permissions that are listed here
  - apiGroups: [""]
    resources: [serviceaccounts]
    verbs: [create]
  - apiGroups: [""]
    resources: [serviceaccounts/token]
    resourceNames: [weave-net-cleanup]
    verbs: [create]
  - apiGroups: [rbac.authorization.k8s.io]
    resources: [roles, rolebindings]
    verbs: [create]
  - apiGroups: [rbac.authorization.k8s.io]
    resources: [roles]
    resourceNames: [weave-net-cleanup]
    verbs: [get, delete]
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: weave-net
  namespace: {{ .Release.Namespace }}
  labels: {name: weave-net}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: weave-net}
subjects:
  - {kind: ServiceAccount, name: weave-net, namespace: {{ .Release.Namespace }}}
{{- if and $editsCoreDNS (not $besideCoreDNS) }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: weave-net-coredns
  namespace: kube-system
  labels: {name: weave-net}
rules:
  {{- include "weave.corednsRule" . | nindent 2 }}
  {{- if eq .Values.distribution "k3s" }}
  - apiGroups: [""] # to create coredns-custom
    resources: [configmaps]
    verbs: [create]
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: weave-net-coredns
  namespace: kube-system
  labels: {name: weave-net}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: weave-net-coredns}
subjects:
  - {kind: ServiceAccount, name: weave-net, namespace: {{ .Release.Namespace }}}
{{- end }}
