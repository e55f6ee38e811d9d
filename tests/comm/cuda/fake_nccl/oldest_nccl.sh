#!/usr/bin/env bash
# oldest_nccl.sh NM LIBRARY: the library must load beside NCCL 2.18.1, which PyTorch 2.1 brings. Newer functions must be weak symbols.
set -euo pipefail
exported='GetVersion|GetUniqueId|GetErrorString|GetLastError|GroupStart|GroupEnd|RedOpCreatePreMulSum|RedOpDestroy'
exported+='|Comm(InitRank|InitRankConfig|InitAll|Split|Finalize|Destroy|Abort|GetAsyncError|Count|CuDevice|UserRank)'
exported+='|Reduce|Bcast|Broadcast|AllReduce|ReduceScatter|AllGather|Send|Recv'

required=$("$1" --undefined-only "$2" | awk '$1 == "U" && $2 ~ /^nccl/ { print $2 }' | sort -u)
grep -qx ncclAllReduce <<<"$required" || { echo "$2 does not call NCCL"; exit 1; }
if grep -vxE "nccl($exported)" <<<"$required"; then
  echo "NCCL 2.18.1 lacks these functions"
  exit 1
fi
