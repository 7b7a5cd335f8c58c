# A pod that gets the label quarantine=true is cut off, whatever other policies say. Open connections end, too.
# In this example, the pod "job" has the label.
#
#   denied   shop/job  shop/web   tcp/8080
#   denied   shop/web  shop/job   tcp/80
#   denied   shop/job  192.0.2.1  tcp/443
#   denied   192.0.2.1 shop/job   tcp/80
#   allowed  192.0.2.1 shop/web   tcp/8080
#   allowed  shop/web  shop/db    tcp/5432
apiVersion: policy.networking.k8s.io/v1alpha2
kind: ClusterNetworkPolicy
metadata:
  name: quarantine
spec:
  tier: Admin
  priority: 0
  subject:
    pods:
      podSelector:
        matchExpressions:
          - {key: quarantine, operator: In, values: ["true"]}
  ingress:
    - name: all
      action: Deny
      from:
        - namespaces: {}
  egress:
    - name: all
      action: Deny
      to:
        - networks:
            - 0.0.0.0/0
            - "::/0"
---
# A ClusterNetworkPolicy cannot match external clients, such as those of a published port or a load balancer.
# On Kubernetes, this policy needs Cilium's CRDs (docs/policy-http.md, "HTTP rules").
apiVersion: cilium.io/v2
kind: CiliumClusterwideNetworkPolicy
metadata:
  name: quarantine-external-clients
spec:
  endpointSelector:
    matchLabels:
      quarantine: "true"
  ingressDeny:
    - fromEntities:
        - all
---
apiVersion: v1
kind: Pod
metadata: {name: job, namespace: shop, labels: {app: job, quarantine: "true"}}
status: {podIP: 10.32.0.4}
