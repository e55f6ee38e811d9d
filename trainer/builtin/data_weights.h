// Initial weights that depend on the training data (models/graph/whitening.h).
#pragma once

#include "comm/collectives.h"
#include "core/config/options.h"
#include "core/tensor/parameters.h"
#include "data/dataset.h"
#include "models/graph/graph.h"

namespace lockstep::trainer {

/// Collective, blocking. Rank 0 reads some samples and all replicas get the same weights. Does nothing for
/// models without data-dependent initialisation.
void initialise_from_data(const models::Graph& graph, ParameterStore& store, const data::Dataset& dataset,
                          const Options& data_settings, comm::Control& control);

}  // namespace lockstep::trainer
