// The row `auto`: comm/autotune chooses another row by measurement before ranks connect. What stands here
// describes a run that has not begun: it plans like `shared`, and is refused in reproducible mode, because
// the choice depends on timings.
#include "comm/allreduce/rows.h"

namespace lockstep::comm {
namespace {

constexpr Setting kAutoSettings[] = {
    {"schedule", SettingType::text, "",
     "all-reduce algorithm to use while tuning only the rest, e.g. \"ring:segment=65536\"; empty: autotune"},
    {"bucket_mib", SettingType::real, "0", "fixed gradient bucket size in MiB; 0: autotune", "[0,inf)"},
    {"cache", SettingType::boolean, "true",
     "cache autotuning results in $XDG_CACHE_HOME/lockstep, keyed by model, hosts and ranks"},
};

class Unchosen final : public DerivedSchedule {
 public:
  Unchosen() : DerivedSchedule(schedule_called("shared")) {}
  std::string_view name() const noexcept override { return base().name(); }
  bool shared() const noexcept override { return base().shared(); }
  bool layout_invariant() const noexcept override { return false; }
};

}  // namespace

std::unique_ptr<Schedule> make_auto(const Options&) { return std::make_unique<Unchosen>(); }

std::span<const Setting> auto_settings() noexcept { return kAutoSettings; }

}  // namespace lockstep::comm
