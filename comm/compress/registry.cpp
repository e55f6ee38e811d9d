// The table of compressors.
#include "comm/compress/own.h"
#include "comm/compress/rows.h"
#include "core/error.h"

namespace lockstep::comm {
namespace {

std::unique_ptr<Compressor> no_compressor(const Options&, const CompressorContext&) {
  throw Error(Fault::internal, "'none' and 'auto' are placeholders and cannot be created as compressors");
}

constexpr CompressorRegistry::Row kNone{"none", "no gradient compression", {}, no_compressor};
constexpr CompressorRegistry::Row kAuto{
    "auto", "none, int8, int4 or int2: the finest that the measured link allows", {}, no_compressor};

}  // namespace

const CompressorRegistry& compressors() {
  static const CompressorRegistry::Row rows[] = {
      kNone,       kAuto,     kBf16,       kFp16,     kInt8Row, kInt4Row,
      kInt2Row,    kQsgdRow,  kNaturalRow, kEfSign,   kTopKRow, kSharedTopKRow,
      kRandomKRow, kPowerSgd, kSharedGrid, kSignVote, kDgc,     kOneBitAdam};
  static const CompressorRegistry table("compress", rows);
  return table;
}

bool fits(std::string_view compressor, const Momentum& momentum) {
  const auto& row = compressor_row(compressor);
  if (row.fits == nullptr) return momentum.kind != MomentumKind::frozen;
  CompressorContext context;
  context.momentum = momentum;
  return row.fits(context);
}

}  // namespace lockstep::comm
