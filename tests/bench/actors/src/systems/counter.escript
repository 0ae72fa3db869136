#!/usr/bin/env escript
%% The counting actor as a gen_server, and the workloads of library.rs.
%%
%% Each line of input is a command and a number of operations. The reply is a line with the total of the actors.
-module(counter).
-mode(compile).
-behaviour(gen_server).
-export([main/1, init/1, handle_call/3, handle_cast/2, handle_info/2]).

-record(settings, {sends_per_wait, timers_per_turn, timer_delay}).
-record(count, {total = 0, awaited = none}).

main(Arguments) ->
    [Sends, Timers, Delay] = [list_to_integer(Argument) || Argument <- Arguments],
    serve(#settings{sends_per_wait = Sends, timers_per_turn = Timers, timer_delay = Delay}, []).

serve(Settings, Actors) ->
    case io:fread("", "~a ~d") of
        eof ->
            ok;
        {ok, [Command, Operations]} ->
            {Total, Alive} = run(Command, Operations, Actors, Settings),
            io:format("~b~n", [Total]),
            serve(Settings, Alive)
    end.

%% Returns the total, and the actors that are alive.
run(prepare, _, [], _) ->
    {0, [new()]};
run(stop, _, Actors, _) ->
    lists:foreach(fun gen_server:stop/1, Actors),
    {0, []};
run(start, Operations, Actors, _) ->
    call_new(Operations, 0, Actors);
run(Scenario, Operations, [Actor], Settings) ->
    load(Scenario, Operations, Actor, Settings),
    {gen_server:call(Actor, {wait_for, Operations}, infinity), [Actor]}.

load(_, Left, _, _) when Left =< 0 ->
    ok;
load(call, Left, Actor, Settings) ->
    gen_server:call(Actor, add),
    load(call, Left - 1, Actor, Settings);
load(send, Left, Actor, Settings) ->
    gen_server:cast(Actor, count),
    Left rem Settings#settings.sends_per_wait =:= 0 andalso gen_server:call(Actor, {wait_for, 0}),
    load(send, Left - 1, Actor, Settings);
load(tell, Turns, Actor, _) ->
    Actor ! {step, Turns};
load(timer, Left, Actor, #settings{timers_per_turn = Timers, timer_delay = Delay} = Settings) ->
    gen_server:cast(Actor, {set_timers, min(Timers, Left), Delay}),
    load(timer, Left - Timers, Actor, Settings).

call_new(0, Total, Actors) ->
    {Total, Actors};
call_new(Left, Total, Actors) ->
    Actor = new(),
    call_new(Left - 1, Total + gen_server:call(Actor, add), [Actor | Actors]).

new() ->
    {ok, Actor} = gen_server:start(?MODULE, [], []),
    Actor.

%% === The actor ===

init([]) ->
    {ok, #count{}}.

handle_call(add, _, Count) ->
    Next = add_one(Count),
    {reply, Next#count.total, Next};
handle_call({wait_for, Total}, From, Count) ->
    {noreply, reply_if_reached(Count#count{awaited = {Total, From}})}.

handle_cast(count, Count) ->
    {noreply, add_one(Count)};
handle_cast({set_timers, Timers, Delay}, Count) ->
    lists:foreach(fun(_) -> erlang:send_after(Delay, self(), expire) end, lists:seq(1, Timers)),
    {noreply, Count}.

handle_info({step, Left}, Count) ->
    Left > 1 andalso (self() ! {step, Left - 1}),
    {noreply, add_one(Count)};
handle_info(expire, Count) ->
    {noreply, add_one(Count)}.

add_one(#count{total = Total} = Count) ->
    reply_if_reached(Count#count{total = Total + 1}).

reply_if_reached(#count{total = Total, awaited = {Awaited, From}} = Count) when Total >= Awaited ->
    gen_server:reply(From, Total),
    Count#count{awaited = none};
reply_if_reached(Count) ->
    Count.
