# Three nodes in the namespace `orchestra`. Create their two Secrets first: see docs/operate/kubernetes.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [orchestra.yaml]
# Name your registry here.
images:
  - {name: orchestra, newName: orchestra}
