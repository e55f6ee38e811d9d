// The transport's own all-reduce (MPI_Allreduce): whatever the library picks, often fast, with bits that may
// depend on anything. A transport without one runs halving-doubling instead.
#include "comm/allreduce/rows.h"

namespace lockstep::comm {
namespace {

class Library final : public DerivedSchedule {
 public:
  using DerivedSchedule::DerivedSchedule;
  std::string_view name() const noexcept override { return "library all-reduce"; }
  bool library() const noexcept override { return true; }
  bool layout_invariant() const noexcept override { return false; }
};

}  // namespace

std::unique_ptr<Schedule> make_library(const Options& options) {
  return std::make_unique<Library>(make_halving_doubling(options));
}

}  // namespace lockstep::comm
