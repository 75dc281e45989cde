# The values with which render.sh makes orchestra.yaml. Secrets are only named, because everybody can read that file.
tls: {secretName: orchestra-tls}
secretEnv:
  API_TOKEN: {name: orchestra-tokens, key: API_TOKEN}
  WORKER_TOKEN: {name: orchestra-tokens, key: WORKER_TOKEN}
