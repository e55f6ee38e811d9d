// A C program that uses the collectives and the gradient exchange of release 0.3.0. Run it on two ranks.
#include <lockstep/collectives.h>
#include <stdio.h>

static void require(int holds, const char* what) {
  if (holds) return;
  fprintf(stderr, "failed: %s\n%s\n", what, lockstep_error_message());
  lockstep_comm_abort(1);
}
#define REQUIRE(condition) require(condition, #condition)
#define CALL(call) REQUIRE((call) == LOCKSTEP_OK)

static void exchange_gradients(lockstep_comm* comm, int rank) {
  const int64_t shape[] = {2};
  const lockstep_parameter parameters[] = {{"weight", shape, 1, 0, 0}, {"bias", shape, 1, 0, 0}};
  lockstep_exchange* exchange = NULL;
  CALL(lockstep_exchange_create(comm, parameters, 2, -1, NULL, &exchange));
  const lockstep_exchange_info* info = lockstep_exchange_describe(exchange);
  REQUIRE(info->nonfinite == NULL && info->overlap == 1);
  for (int i = 0; i < 2; ++i) {
    info->gradients[i][0] = (float)(rank + 1);
    info->gradients[i][1] = (float)i;
    CALL(lockstep_exchange_ready(exchange, i + 1, 0.1F));
  }
  CALL(lockstep_exchange_finish(exchange));
  REQUIRE(info->gradients[0][0] == 3 && info->gradients[1][1] == 2);
  CALL(lockstep_exchange_free(exchange));
}

int main(void) {
  lockstep_context* context = NULL;
  lockstep_comm* comm = NULL;
  const char* const settings[] = {"allreduce.name=ring", NULL};
  REQUIRE(lockstep_abi_version() == LOCKSTEP_ABI_VERSION);
  CALL(lockstep_init_world(&context));
  CALL(lockstep_comm_create(context, settings, &comm));
  const int rank = lockstep_rank(context);

  int64_t value = rank + 1, all[2] = {0, 0};
  const lockstep_buffer buffer = {&value, 1, LOCKSTEP_I64, -1};
  CALL(lockstep_allgather(comm, &buffer, all, NULL));
  REQUIRE(all[0] == 1 && all[1] == 2);
  CALL(lockstep_broadcast(comm, &buffer, 1, "value"));
  CALL(lockstep_allreduce(comm, &buffer, NULL));
  REQUIRE(value == 4);
  REQUIRE(lockstep_broadcast(comm, &buffer, 2, NULL) == LOCKSTEP_ERROR_CONFIG);
  exchange_gradients(comm, rank);

  CALL(lockstep_barrier(comm, NULL));
  CALL(lockstep_comm_free(comm));
  lockstep_finalize(context);
  printf("rank %d passed\n", rank);
  return 0;
}
