"""A rank that sums seeded gradients through the C API, without PyTorch, and saves its results.

exchange_ranks.py LIBRARY VALUES STEPS SETTING...: writes sums.RANK.npy, with a row for each step.
"""

import ctypes
import sys
from ctypes import POINTER, byref, c_char_p, c_float, c_int32, c_int64, c_void_p

import numpy


class Parameter(ctypes.Structure):
    _fields_ = [
        ("name", c_char_p),
        ("shape", POINTER(c_int64)),
        ("ndim", c_int32),
        ("flags", c_int32),
        ("momentum", c_float),
    ]


def gradient(rank, step, values):
    return numpy.random.default_rng([rank, step]).normal(size=values).astype(numpy.float32)


def main(path, values, steps, settings):
    library = ctypes.CDLL(path, ctypes.RTLD_GLOBAL)
    library.lockstep_error_message.restype = c_char_p
    library.lockstep_exchange_describe.restype = POINTER(POINTER(POINTER(c_float)))

    def call(name, *arguments):
        if getattr(library, "lockstep_" + name)(*arguments):
            sys.exit("rejected: " + library.lockstep_error_message().decode())

    context, comm, exchange = c_void_p(), c_void_p(), c_void_p()
    call("init_world", byref(context))
    rank = library.lockstep_rank(context)
    texts = (c_char_p * (len(settings) + 1))(*(each.encode() for each in settings))
    call("comm_create", context, texts, byref(comm))
    matrix = Parameter(b"weight", (c_int64 * 2)(64, values // 64), 2)
    call("exchange_create", comm, byref(matrix), c_int64(1), -1, None, byref(exchange))
    array = numpy.ctypeslib.as_array(library.lockstep_exchange_describe(exchange)[0][0], (values,))
    sums = []
    for step in range(steps):
        array[:] = gradient(rank, step, values)
        call("exchange_ready", exchange, c_int64(1), c_float(1))
        call("exchange_finish", exchange)
        sums.append(array.copy())
    numpy.save(f"sums.{rank}.npy", numpy.stack(sums))
    call("comm_free", comm)
    library.lockstep_finalize(context)


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]), int(sys.argv[3]), sys.argv[4:])
