#include <algorithm>

#include <cmath>
#include "analysis/bench/bench_compress.h"
#include "comm/compress/codec.h"
#include "core/device/memory.h"
#include "core/device/stopwatch.h"
#include "core/error.h"
#include "core/random.h"

namespace lockstep::bench {
namespace {

struct NamedCodec {
  const char* name;
  comm::CodecSpec spec;
};
constexpr NamedCodec kCodecs[] = {
    {"bf16", {.kind = comm::CodecKind::bf16}},
    {"fp16", {.kind = comm::CodecKind::fp16}},
    {"int8", {.kind = comm::CodecKind::int8}},
    {"int8 stochastic", {.kind = comm::CodecKind::int8, .rounding = comm::Rounding::stochastic}},
    {"int8 rotated", {.kind = comm::CodecKind::int8, .rotate = true}},
    {"int4", {.kind = comm::CodecKind::int4}},
    {"int4 rotated", {.kind = comm::CodecKind::int4, .rotate = true}},
    {"qsgd 8",
     {.kind = comm::CodecKind::int8,
      .rounding = comm::Rounding::stochastic,
      .scale = comm::BlockScale::length}},
    {"natural", {.kind = comm::CodecKind::natural}},
    {"sign", {.kind = comm::CodecKind::sign}},
    {"vote", {.kind = comm::CodecKind::vote}},
    {"ternary", {.kind = comm::CodecKind::ternary}},
};

/// Seconds of what `enqueue` puts on the stream, by the clock of whoever runs it.
template <class Enqueue>
double timed(Stream& stream, Enqueue&& enqueue) {
  const auto stopwatch = make_stopwatch(stream.device());
  stream.synchronize();
  stopwatch->start(stream);
  enqueue();
  stopwatch->stop(stream);
  stream.synchronize();
  return stopwatch->seconds();
}

struct Arrays {
  Arrays(std::int64_t count, Device device)
      : values(make_array(device, Dtype::f32, count)),
        other(make_array(device, Dtype::f32, count)),
        wire(make_array(device, Dtype::u8, 3 * count + (1 << 16))) {
    const RandomSource source(1, "codec bench", 0);
    std::vector<float> x(static_cast<std::size_t>(count));
    for (std::size_t i = 0; i < x.size(); ++i) x[i] = i < 65536 ? source.normal(i) : x[i - 65536] * 1.0001f;
    copy_from_host(x.data(), values.span);
  }
  FlatArray values, other, wire;
};

CodecRow measure(const NamedCodec& named, Arrays& arrays, int rounds, Stream& stream) {
  const auto codec = comm::make_codec(named.spec, stream.device());
  const FlatSpan x = arrays.values.span;
  const FlatSpan rest = arrays.other.span;
  const FlatSpan wire = arrays.wire.span.part(0, codec->payload(x.count));
  // The best round counts: what the loop can do when nobody else takes the core.
  double copy_s = HUGE_VAL, encode_s = HUGE_VAL, feedback_s = HUGE_VAL, decode_s = HUGE_VAL;
  for (int round = 0; round <= rounds; ++round) {
    const auto keep_best = [&](double& best_s, const auto& enqueue) {
      const double seconds = timed(stream, enqueue);
      if (round > 0) best_s = std::min(best_s, seconds);  // the first round touches the memory
    };
    keep_best(copy_s, [&] { copy(x, rest, stream); });
    keep_best(encode_s, [&] { codec->encode(x, wire, {}, 1, stream); });
    keep_best(feedback_s, [&] { codec->encode(x, wire, rest, 1, stream); });
    keep_best(decode_s, [&] { codec->decode(wire, rest, comm::Codec::Into::replace, stream); });
  }
  const auto dense = static_cast<double>(x.bytes());
  const auto payload = static_cast<double>(wire.count);
  return {.codec = named.name,
          .values = x.count,
          .payload = wire.count,
          .ratio = dense / payload,
          .encode = (dense + payload) / encode_s,
          .encode_feedback = (2 * dense + payload) / feedback_s,
          .decode = (payload + dense) / decode_s,
          .copy = 2 * dense / copy_s};
}

}  // namespace

std::vector<CodecRow> bench_codecs(std::int64_t values, int rounds, Device device) {
  if (values < 1 || rounds < 1)
    throw Error(Fault::config,
                std::to_string(rounds) + " rounds of " + std::to_string(values) +
                    " values are too few for a benchmark",
                "use at least 1 round and 1 value; --values 0 skips the codecs");
  const auto stream = make_stream(device, {.name = "bench"});
  Arrays arrays(values, device);
  std::vector<CodecRow> rows;
  for (const NamedCodec& named : kCodecs) rows.push_back(measure(named, arrays, rounds, *stream));
  return rows;
}

}  // namespace lockstep::bench
