#!/bin/sh
# Two regions update one cart while they cannot reach each other, and no update is lost.
#
#     dunlin dev --nodes 6 --regions eu,us --chaos    # in another terminal
#     sh examples/cart.sh
set -eu

# Usage: cart REGION COMMAND [FIELD [VALUE]]
cart() {
    region=$1 command=$2
    shift 2
    dunlin map "$command" cart:ada "$@" --region "$region" --keyspace cart-example
}

show() {
    for side in eu us; do
        items=$(cart $side items)
        echo "$1, $side has: $(echo "$items" | tr '\t' = | paste -s -d ' ' -)" >&3
    done
}

# Print only the carts.
exec 3>&1 >/dev/null

# This fails unless the cluster is one for chaos tests.
dunlin chaos list
dunlin keyspace create cart-example --replicas eu=3,us=3 --merging --timeout 60s
trap 'dunlin chaos heal && dunlin keyspace drop cart-example --yes --timeout 60s' EXIT
trap 'exit 1' INT TERM

for item in ink pens tape; do
    cart eu put $item 1 --level each-quorum
done
show "At first"

dunlin chaos partition us
cart eu put paper 500
cart eu remove ink
cart eu put pens 2
cart us put stamps 10
cart us remove tape
cart us put pens 3 # On the same field, the later write wins.
show "Cut off"

dunlin chaos heal
show "Merged"
