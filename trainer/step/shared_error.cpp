#include "trainer/step/shared_error.h"

#include <spdlog/fmt/fmt.h>

#include "core/system/host_name.h"

namespace lockstep::trainer {

std::optional<SharedError> first_error(const std::optional<Error>& own, comm::Control& control) {
  const int rank = -static_cast<int>(control.maximum(own ? -control.rank() : -control.size()));
  if (rank == control.size()) return std::nullopt;
  const Error sent = own.value_or(Error(Fault::internal, ""));
  const auto fault = static_cast<Fault>(std::stoi(control.broadcast(std::to_string(sent.exit_code()), rank)));
  const std::string what = control.broadcast(sent.what(), rank), hint = control.broadcast(sent.hint(), rank);
  return SharedError({fault, what, hint},
                     fmt::format("rank {} on {}", rank, control.broadcast(this_host(), rank)));
}

void run_on_all_ranks(comm::Control& control, const std::function<void()>& work) {
  std::optional<Error> own;
  try {
    work();
  } catch (const Error& error) {
    own = error;
  }
  if (const auto error = first_error(own, control)) throw SharedError(*error);
}

}  // namespace lockstep::trainer
