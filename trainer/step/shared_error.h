// Turns an error of some ranks into one error that all ranks throw, so that it is reported once and the job
// can end without MPI_Abort.
#pragma once

#include <functional>
#include <optional>
#include <string>
#include <utility>

#include "comm/collectives.h"
#include "core/error.h"

namespace lockstep::trainer {

/// Thrown by all ranks at the same point.
class SharedError : public Error {
 public:
  SharedError(Error error, std::string origin) : Error(std::move(error)), origin_(std::move(origin)) {}
  /// "rank 1 on node07".
  [[nodiscard]] const std::string& origin() const noexcept { return origin_; }

 private:
  std::string origin_;
};

/// Collective. The error of the lowest rank that has one.
[[nodiscard]] std::optional<SharedError> first_error(const std::optional<Error>& own, comm::Control& control);

/// Collective. Runs `work`, which must not communicate, and throws first_error().
void run_on_all_ranks(comm::Control& control, const std::function<void()>& work);

}  // namespace lockstep::trainer
