# Runs the pod's instance. In the first pod, also gives the superuser its initial password.
set -eu

set_initial_password() {
  until curl --fail --silent --noproxy '*' --output /dev/null http://127.0.0.1:5327/health/ready; do
    sleep 1
  done
  is_unset=$(basalt admin data/admin.sock --csv \
    --command "SELECT rolpassword IS NULL FROM pg_authid WHERE rolname = 'admin'") || return
  case $is_unset in *f) return ;; esac
  password=$(sed "s/'/''/g" /etc/basalt/secret/admin-password) || return
  # The shell repeats its input on standard output, which must not reach the log.
  printf "ALTER USER admin WITH PASSWORD '%s';\n" "$password" |
    basalt admin data/admin.sock > /dev/null
}

# A postStart hook cannot do this. While it runs, the pod gets no DNS name, so no cluster forms.
if [ "$BASALT_ADVERTISE" = "${BASALT_PEER%%,*}" ]; then
  (until set_initial_password; do sleep 5; done &)
fi
if [ -e /run/basalt/zone ]; then
  export BASALT_FAILURE_DOMAIN="zone=$(cat /run/basalt/zone)"
fi
exec basalt run
