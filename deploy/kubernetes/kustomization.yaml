# Three nodes in the namespace `orchestra`. Name your image below, and create their two Secrets first:
#   orchestra certs dev --out certs --host '*.orchestra-nodes.orchestra.svc.cluster.local' \
#     --host orchestra.orchestra.svc --host orchestra.orchestra.svc.cluster.local
#   kubectl create namespace orchestra
#   kubectl --namespace orchestra create secret generic orchestra-tls \
#     --from-file=tls.crt=certs/node.pem --from-file=tls.key=certs/node.key --from-file=ca.crt=certs/ca.pem
#   kubectl --namespace orchestra create secret generic orchestra-tokens \
#     --from-literal=API_TOKEN=$(openssl rand -hex 24) --from-literal=WORKER_TOKEN=$(openssl rand -hex 24)
#   kubectl apply --kustomize deploy/kubernetes
# For other values, run render.sh --set NAME=VALUE. Delete the finished Job before you change the image.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [orchestra.yaml]
# Name your registry here.
images:
  - {name: orchestra, newName: orchestra}
