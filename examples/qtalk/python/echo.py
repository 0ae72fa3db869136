"""Calls echo.Echo."""

import sys

from qtalk import RemoteError, Session

with Session(sys.argv[1] if len(sys.argv) > 1 else "127.0.0.1:7000") as session:
    print(session.call("echo.Echo.Say", "hello"))
    try:
        session.call("echo.Echo.Fail", "no pears")
    except RemoteError as error:
        print("error:", error)

    with session.stream("echo.Echo.Repeat") as stream:
        stream.send("one", "two")
        stream.close_write()
        for text in stream:
            print(text)
