# Writes the value of the node's label $ZONE_LABEL to /run/basalt/zone. The downward API does not
# expose the labels of a node, so this asks the API server.
set -eu
account=/run/service-account
host=$KUBERNETES_SERVICE_HOST
case $host in *:*) host="[$host]" ;; esac
node=$(echo "Authorization: Bearer $(cat $account/token)" |
  curl --fail --silent --show-error --max-time 10 --retry 5 --retry-all-errors \
    --cacert $account/ca.crt --header @- \
    --header 'Accept: application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1' \
    "https://$host:$KUBERNETES_SERVICE_PORT/api/v1/nodes/$NODE_NAME?pretty=true")
zone=$(printf '%s\n' "$node" | sed -n '/^    "labels": {/,/^    }/p' |
  grep -F "\"$ZONE_LABEL\": " | cut -d '"' -f 4)
if [ -z "$zone" ]; then
  echo "node $NODE_NAME has no label $ZONE_LABEL" >&2
  exit 1
fi
echo "$zone" > /run/basalt/zone
